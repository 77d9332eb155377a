# Tests for promtool; see `make suite NAME=alerts`. Each test lists all alerts that fire. Each has a similar case that must stay quiet.
rule_files: [alerts.yaml]
tests:
  - name: leaders and voters
    interval: 1m
    input_series:
      - {series: 'up{job="chorale-ok",instance="a"}', values: 1x40}
      - {series: 'chorale_raft_leader{job="chorale-ok",instance="a"}', values: 1 0 1x38} # an election
      - {series: 'chorale_problem{job="chorale-ok",kind="no_spare_voter",severity="warning"}', values: _x30 1x10}
      - {series: 'chorale_raft_term{job="chorale-ok",instance="a"}', values: 1x30 2 3 4x8} # a rolling restart
      - {series: 'chorale_raft_leader{job="chorale-single",instance="b"}', values: 1x40}
      - {series: 'chorale_problem{job="chorale-single",kind="single_voter",severity="note"}', values: 1x40}
      - {series: 'chorale_raft_leader{job="chorale-two",instance="c"}', values: 1x40}
      - {series: 'chorale_problem{job="chorale-two",kind="no_spare_voter",severity="warning"}', values: 1x40}
      - {series: 'chorale_raft_term{job="chorale-two",instance="c"}', values: 1+1x40}
      - {series: 'up{job="chorale-minority",instance="d"}', values: 1x40}
      - {series: 'chorale_raft_leader{job="chorale-minority",instance="d"}', values: 0x40}
      - {series: 'chorale_ready{job="chorale-minority",instance="d"}', values: 0x40}
      - {series: 'up{job="chorale-down",instance="e"}', values: 0x40}
      - {series: 'up{job="other",instance="f"}', values: 0x40}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 1m, exp_samples: [
          {value: 1, labels: 'ALERTS{alertstate="firing",alertname="ChoraleNoLeader",severity="critical",job="chorale-minority"}'},
          {value: 1, labels: 'ALERTS{alertstate="firing",alertname="ChoraleNoLeader",severity="critical",job="chorale-down"}'}]}
      - expr: &firing count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {value: 1, labels: '{alertname="ChoraleNoSpareVoter",job="chorale-two"}'}
          - {value: 1, labels: '{alertname="ChoraleFrequentElections",job="chorale-two"}'}
          - {value: 1, labels: '{alertname="ChoraleNoLeader",job="chorale-minority"}'}
          - {value: 1, labels: '{alertname="ChoraleNodeNotReady",job="chorale-minority"}'}
          - {value: 1, labels: '{alertname="ChoraleNoLeader",job="chorale-down"}'}
          - {value: 1, labels: '{alertname="ChoraleNodeDown",job="chorale-down"}'}

  - name: problems
    interval: 15s
    input_series:
      - {series: 'chorale_problem{job="brief",kind="write_stall_no_progress",severity="critical"}', values: _x72 1 1 stale}
      - {series: 'chorale_problem{job="brief",kind="member_down",severity="warning"}', values: _x60 1x20}
      - {series: 'chorale_problem{job="stalled",instance="a",kind="write_stall_files",severity="critical"}', values: 1x74 stale}
      - {series: 'chorale_problem{job="stalled",instance="b",kind="write_stall_files",severity="critical"}', values: _x77 1x3}
      - {series: 'chorale_problem{job="refused",kind="refused",severity="critical"}', values: 1x80}
      - {series: 'chorale_problem{job="scaled-down",kind="member_down",severity="warning"}', values: 1x80}
    promql_expr_test:
      - expr: count by (alertname, job, kind, severity) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {value: 1, labels: '{alertname="ChoraleWriteStall",job="stalled",kind="write_stall_files",severity="critical"}'}
          - {value: 1, labels: '{alertname="ChoraleNodeRefused",job="refused",severity="critical"}'}
          - {value: 1, labels: '{alertname="ChoraleProblem",job="scaled-down",kind="member_down",severity="warning"}'}

  - name: copies
    interval: 1m
    input_series:
      - {series: 'chorale_ready{job="ok",instance="a"}', values: 0x20}
      - {series: 'chorale_problem{job="ok",instance="a",kind="files_missing",severity="note"}', values: 1x20}
      - {series: 'chorale_problem{job="ok",kind="no_spare_copy",severity="warning"}', values: _x17 1x3} # a restart
      - {series: 'chorale_ready{job="bad",instance="a"}', values: 0x20}
      - {series: 'chorale_problem{job="bad",instance="a",kind="copy_not_gaining",severity="warning"}', values: 1x20}
      - {series: 'chorale_problem{job="bad",kind="no_spare_copy",severity="warning"}', values: 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {value: 1, labels: '{alertname="ChoraleNodeNotReady",job="bad"}'}
          - {value: 1, labels: '{alertname="ChoraleProblem",job="bad"}'}
          - {value: 1, labels: '{alertname="ChoraleNoSpareCopy",job="bad"}'}

  - name: publishing
    interval: 1m
    input_series:
      - {series: 'chorale_publish_batches_total{job="ok",outcome="ok"}', values: 0+100x20}
      - {series: 'chorale_publish_batches_total{job="ok",outcome="invalid"}', values: 0+100x20}
      - {series: 'chorale_publish_batches_total{job="ok",outcome="unknown"}', values: 0+1x20}
      - {series: 'chorale_publish_ack_seconds_bucket{job="ok",le="0.512"}', values: 0+1000x20}
      - {series: 'chorale_publish_ack_seconds_bucket{job="ok",le="4.096"}', values: 0+1001x20}
      - {series: 'chorale_publish_ack_seconds_bucket{job="ok",le="+Inf"}', values: 0+1001x20}
      - {series: 'chorale_problem{job="ok",kind="compaction_behind"}', values: _x15 1x5}
      - {series: 'chorale_publish_batches_total{job="idle",outcome="unavailable"}', values: 7x20}
      - {series: 'chorale_publish_batches_total{job="bad",outcome="ok"}', values: 0+100x20}
      - {series: 'chorale_publish_batches_total{job="bad",outcome="unavailable"}', values: 0+10x20}
      - {series: 'chorale_publish_ack_seconds_bucket{job="bad",le="0.512"}', values: 0+90x20}
      - {series: 'chorale_publish_ack_seconds_bucket{job="bad",le="4.096"}', values: 0+100x20}
      - {series: 'chorale_publish_ack_seconds_bucket{job="bad",le="+Inf"}', values: 0+100x20}
      - {series: 'chorale_problem{job="bad",kind="compaction_behind"}', values: 1x20}
      - {series: 'chorale_problem{job="bad",kind="topic_limit",severity="warning"}', values: 1x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {value: 1, labels: '{alertname="ChoralePublishesFail",job="bad"}'}
          - {value: 1, labels: '{alertname="ChoralePublishesSlow",job="bad"}'}
          - {value: 1, labels: '{alertname="ChoraleCompactionBehind",job="bad"}'}
          - {value: 1, labels: '{alertname="ChoraleTopicLimitNear",job="bad"}'}

  - name: nodes
    interval: 1m
    input_series:
      - {series: 'chorale_raft_commit_index{job="ok",instance="a"}', values: 100000+60000x20}
      - {series: 'chorale_raft_applied_index{job="ok",instance="b"}', values: 85000+60000x20} # scraped 15 s earlier
      - {series: 'chorale_data_missing_files{job="ok"}', values: 9x20}
      - {series: 'chorale_fetch_received_bytes_total{job="ok"}', values: 0+1000x20}
      - {series: 'chorale_scrub_damaged_files_total{job="ok"}', values: 1x10 0x10} # a restart
      - {series: 'chorale_handler_panics_total{job="ok"}', values: 0x20}
      - {series: 'chorale_problem{job="ok",kind="clock_wrong",severity="warning"}', values: _x16 1x5}
      - {series: 'chorale_object_store_failing{job="ok"}', values: 0x15 1x5}
      - {series: 'chorale_object_store_failing{job="bad"}', values: 1x20}
      - {series: 'chorale_disk_low{job="ok"}', values: 0x20}
      - {series: 'chorale_tls_certificate_expiry_timestamp_seconds{job="ok"}', values: 1300000x20}
      - {series: 'chorale_raft_commit_index{job="bad",instance="a"}', values: 10+1x20}
      - {series: 'chorale_raft_applied_index{job="bad",instance="b"}', values: 10x20}
      - {series: 'chorale_data_missing_files{job="bad"}', values: 1x20}
      - {series: 'chorale_fetch_received_bytes_total{job="bad"}', values: 1000x20}
      - {series: 'chorale_scrub_damaged_files_total{job="bad",instance="a"}', values: 0 1x19}
      - {series: 'chorale_data_mismatches_total{job="bad",instance="b"}', values: 0 1x19}
      - {series: 'chorale_handler_panics_total{job="bad"}', values: 0 1x19}
      - {series: 'chorale_problem{job="bad",kind="clock_wrong",severity="warning"}', values: 1x20}
      - {series: 'chorale_disk_low{job="bad"}', values: 1x20}
      - {series: 'chorale_tls_certificate_expiry_timestamp_seconds{job="bad"}', values: 1200000x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {value: 1, labels: '{alertname="ChoraleNodeLags",job="bad"}'}
          - {value: 1, labels: '{alertname="ChoraleFilesMissing",job="bad"}'}
          - {value: 2, labels: '{alertname="ChoraleFilesDamaged",job="bad"}'}
          - {value: 1, labels: '{alertname="ChoraleObjectStoreFails",job="bad"}'}
          - {value: 1, labels: '{alertname="ChoralePanics",job="bad"}'}
          - {value: 1, labels: '{alertname="ChoraleClockWrong",job="bad"}'}
          - {value: 1, labels: '{alertname="ChoraleDiskFull",job="bad"}'}
          - {value: 1, labels: '{alertname="ChoraleCertificateExpires",job="bad"}'}

  - name: slow disks
    interval: 1m
    input_series:
      - {series: 'chorale_problem{job="brief",kind="disk_slow",severity="warning"}', values: _x17 1 1 stale}
      - {series: 'chorale_problem{job="bad",kind="disk_slow",severity="warning"}', values: 1x20}
      - {series: 'chorale_problem{job="pauses",kind="disk_slow",severity="warning"}', values: 1x16 stale 1 stale 1}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {value: 1, labels: '{alertname="ChoraleDiskSlow",job="bad"}'}
          - {value: 1, labels: '{alertname="ChoraleDiskSlow",job="pauses"}'}

  - name: erasures
    interval: 5m
    input_series:
      - {series: 'chorale_erasure_begin_timestamp_seconds{job="idle"}', values: 0x160}
      - {series: 'chorale_erasure_begin_timestamp_seconds{job="busy"}', values: 1+300x160}
      - {series: 'chorale_erasure_begin_timestamp_seconds{job="bad",instance="a"}', values: 1x160}
      - {series: 'chorale_erasure_begin_timestamp_seconds{job="bad",instance="b"}', values: 1x160}
      - {series: 'chorale_deletion_wait_seconds{job="busy",group="g"}', values: 60x160}
      - {series: 'chorale_deletion_wait_seconds{job="bad",group="g"}', values: 0+300x160}
    promql_expr_test:
      - expr: *firing
        eval_time: 13h
        exp_samples:
          - {value: 1, labels: '{alertname="ChoraleErasureStuck",job="bad"}'}
          - {value: 1, labels: '{alertname="ChoraleDeletionWaits",job="bad"}'}

  - name: slow changes
    interval: 5m
    input_series:
      - {series: 'chorale_disk_size_bytes{job="steady"}', values: 1000x300}
      - {series: 'chorale_disk_reserve_bytes{job="steady"}', values: 100x300}
      - {series: 'chorale_disk_free_bytes{job="steady"}', values: 200x300}
      - {series: 'chorale_disk_size_bytes{job="new"}', values: 1000x300}
      - {series: 'chorale_disk_reserve_bytes{job="new"}', values: 100x300}
      - {series: 'chorale_disk_free_bytes{job="new"}', values: 1000x240 1000-5x60}
      - {series: 'chorale_disk_size_bytes{job="filling"}', values: 1000x300}
      - {series: 'chorale_disk_reserve_bytes{job="filling"}', values: 100x300}
      - {series: 'chorale_disk_free_bytes{job="filling"}', values: 600-1x300}
      - {series: 'chorale_build_info{job="same",instance="a",version="2"}', values: 1x300}
      - {series: 'chorale_build_info{job="same",instance="b",version="2"}', values: 1x300}
      - {series: 'chorale_upgrade_pending{job="same",instance="a"}', values: 0x300}
      - {series: 'chorale_build_info{job="mixed",instance="a",version="1"}', values: 1x300}
      - {series: 'chorale_build_info{job="mixed",instance="b",version="2"}', values: 1x300}
      - {series: 'chorale_upgrade_pending{job="stalled",instance="a"}', values: 1x300}
    promql_expr_test:
      - expr: *firing
        eval_time: 25h
        exp_samples:
          - {value: 1, labels: '{alertname="ChoraleDiskFillsUp",job="filling"}'}
          - {value: 1, labels: '{alertname="ChoraleUpgradeUnfinished",job="mixed"}'}
          - {value: 1, labels: '{alertname="ChoraleUpgradeUnfinished",job="stalled"}'}

  - name: consumer groups
    interval: 1m
    input_series:
      - {series: 'chorale_group_lag_seconds{job="c",group="slow-message"}', values: 0x18 70 0}
      - {series: 'chorale_group_stalled_seconds{job="c",group="slow-message"}', values: 0x18 70 0}
      - {series: 'chorale_group_lag_seconds{job="c",group="hung"}', values: 400+60x20}
      - {series: 'chorale_group_blocked_slots{job="c",group="blocked"}', values: 1x20}
      - {series: 'chorale_group_stalled_seconds{job="c",group="hung"}', values: 400+60x20}
      - {series: 'chorale_group_stopped{job="c",group="restart"}', values: 0x15 1x5}
      - {series: 'chorale_group_lag_seconds{job="c",group="replay"}', values: 0x10 90000x10}
      - {series: 'chorale_group_lag_seconds{job="c",group="slow"}', values: 400+10x20}
      - {series: 'chorale_group_stalled_seconds{job="c",group="slow"}', values: 1x20}
      - {series: 'chorale_group_stopped{job="c",group="slow"}', values: 0x20}
      - {series: 'chorale_group_expires_soon{job="c",group="slow"}', values: 0x19 1}
      - {series: 'chorale_group_dead_letters{job="c",group="slow"}', values: 0x19 1}
      - {series: 'chorale_group_dead_letters{job="c",group="retried"}', values: 3x10 0x10}
      - {series: 'chorale_group_expired{job="c",group="slow"}', values: 0x20}
      - {series: 'chorale_group_lag_seconds{job="c",group="*"}', values: 400+60x20}
      - {series: 'chorale_group_stopped{job="c",group="*"}', values: 2x20}
      - {series: 'chorale_group_expires_soon{job="c",group="*"}', values: 0x20}
      - {series: 'chorale_group_expired{job="c",group="*"}', values: 0x19 1}
      - {series: 'chorale_groups_measure_delay_seconds{job="c"}', values: 150x20}
      - {series: 'chorale_groups_measure_delay_seconds{job="late"}', values: 700x20}
    promql_expr_test:
      - expr: &groups count by (alertname, job, group) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {value: 1, labels: '{alertname="ChoraleGroupStuck",job="c",group="blocked"}'}
          - {value: 1, labels: '{alertname="ChoraleGroupStuck",job="c",group="hung"}'}
          - {value: 1, labels: '{alertname="ChoraleGroupBehind",job="c",group="slow"}'}
          - {value: 1, labels: '{alertname="ChoraleGroupDeadLetters",job="c",group="slow"}'}
          - {value: 1, labels: '{alertname="ChoraleGroupMessagesExpireSoon",job="c",group="slow"}'}
          - {value: 1, labels: '{alertname="ChoraleGroupStopped",job="c",group="*"}'}
          - {value: 1, labels: '{alertname="ChoraleGroupMessagesExpired",job="c",group="*"}'}
          - {value: 1, labels: '{alertname="ChoraleGroupMetricsLate",job="late"}'}

  - name: late delivery must last
    interval: 1m
    input_series:
      - {series: 'chorale_problem{job="overloaded",kind="delivery_late",severity="warning"}', values: 1x20}
      - {series: 'chorale_problem{job="burst",kind="delivery_late",severity="warning"}', values: _x18 1x2}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {value: 1, labels: '{alertname="ChoraleDeliveryLate",job="overloaded"}'}

  - name: a group's alert outlasts a change of the leader
    interval: 15s
    input_series:
      - {series: 'chorale_group_stopped{job="c",instance="a",group="g"}', values: 1x30 stale}
      - {series: 'chorale_group_stopped{job="c",instance="b",group="g"}', values: _x33 1x20}
    promql_expr_test:
      - {expr: *groups, eval_time: 11m, exp_samples: [{value: 1, labels: '{alertname="ChoraleGroupStopped",job="c",group="g"}'}]}
