# Prometheus alerts for Chorale. Each cluster must have its own "job" label, which begins with "chorale".
# "critical" means that clients are affected or data is at risk. "warning" can wait for the next working day.
groups:
  - name: chorale-cluster
    rules:
      - alert: ChoraleNoLeader
        # This also fires if no node answers.
        expr: count by (job) (up{job=~"chorale.*"}) unless on (job) chorale_raft_leader == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} has no leader, so it accepts no messages."
          description: The cluster has probably lost its quorum. Start the nodes that are down. If their disks are lost, see /usr/share/doc/chorale/docs/how-to/runbooks/lost-majority.md.

      - alert: ChoraleNoSpareVoter
        # A single voter is a choice. A cluster without a leader has its own alert.
        expr: max by (job) (last_over_time(chorale_problem{kind="no_spare_voter"}[1m]))
        for: 30m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} loses its quorum, and accepts no messages, if one more node fails."
          description: chorale status says which node to start, remove or add. See /usr/share/doc/chorale/docs/how-to/runbooks/lost-node.md.

      - alert: ChoraleNoSpareCopy
        expr: max by (job) (last_over_time(chorale_problem{kind="no_spare_copy"}[1m]))
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} may lose messages if one more disk fails."
          description: At most one running node has some of the data files. Start the nodes that are down, and don't wipe any disk. chorale status shows how far new nodes have copied the files.

      - alert: ChoraleWriteStall
        # last_over_time bridges elections, and the pauses of publishers that give up and start again.
        expr: max by (job, kind) (last_over_time(chorale_problem{kind=~"write_stall_.*"}[1m]))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Publishing to {{ $labels.job }} is stalled: {{ $labels.kind }}."
          description: The cluster stores no new messages. chorale status and the logs name the nodes that block it, and say why.

      - alert: ChoraleNodeRefused
        expr: max by (job) (chorale_problem{kind="refused"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A node of {{ $labels.job }} runs, but takes no part in the cluster. A restart won't help."
          description: The node must not use its data directory, for example because the directory is damaged or the node was removed. chorale status names the node, the reason and the command that fixes it.

      - alert: ChoraleProblem
        # All kinds that have no alert of their own. The node chooses the severity.
        expr: |
          max by (job, kind, severity) (chorale_problem{severity!="note",
            kind!~"write_stall_.*|no_majority|no_spare_voter|no_spare_copy|refused|compaction_behind|topic_limit",
            kind!~"not_ready|disk_full|disk_slow|delivery_late|files_damaged|object_store|clock_wrong"})
        for: 15m
        annotations:
          summary: "{{ $labels.job }} reports the problem {{ $labels.kind }}."
          description: chorale status says why, and what to do.

      - alert: ChoralePublishesFail
        expr: |
          sum by (job) (rate(chorale_publish_batches_total{outcome=~"unavailable|unknown"}[5m]))
            / sum by (job) (rate(chorale_publish_batches_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Publishers of {{ $labels.job }} must retry more than 5 % of their batches."
          description: Run chorale status. Common causes are elections, full disks and exceeded quotas.

      - alert: ChoralePublishesSlow
        expr: histogram_quantile(0.99, sum by (job, le) (rate(chorale_publish_ack_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} takes more than a second to acknowledge 1 % of the batches."
          description: Check chorale_disk_sync_seconds, the network and the CPU load of the nodes, and the quotas of the publishers. See /usr/share/doc/chorale/docs/how-to/sizing.md.

      - alert: ChoraleFrequentElections
        expr: max by (job) (changes(chorale_raft_term[30m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} had more than five leader elections in half an hour."
          description: Look for stalled disks, overloaded machines and packet loss. If such pauses are normal in your environment, raise --election-timeout.

      - alert: ChoraleCompactionBehind
        expr: max by (job) (chorale_problem{kind="compaction_behind"}) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} slows down publishers (backpressure), because 56 or more segments (new data files) are waiting for compaction to merge them."
          description: Look for failed compaction jobs in the leader's log, and for a slow or full disk. At 1,024 waiting segments, the leader refuses messages.

      - alert: ChoraleTopicLimitNear
        expr: max by (job) (chorale_problem{kind="topic_limit"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has used more than 80 % of its topic limit."
          description: At the limit, messages to new topics are refused. Use chorale topics to find the subtree with the most topics. If the nodes have enough memory, raise the limit with chorale settings set topic-limit.

      - alert: ChoraleUpgradeUnfinished
        expr: count by (job) (count by (job, version) (chorale_build_info)) > 1 or max by (job) (chorale_upgrade_pending) == 1
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "The nodes of {{ $labels.job }} have run different versions for a day."
          description: See /usr/share/doc/chorale/docs/how-to/upgrading.md.

  # Only the leader reports groups. last_over_time keeps these alerts pending or firing while the leader changes.
  # The group "*" stands for all groups that aren't named; see docs/how-to/monitoring.md.
  - name: chorale-groups
    rules:
      - alert: ChoraleGroupStuck
        expr: |
          max by (job, group) (last_over_time(chorale_group_stalled_seconds[1m])) > 60
            or max by (job, group) (min_over_time(chorale_group_blocked_slots[1m])) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The consumer group {{ $labels.group }} of {{ $labels.job }} has a slot (partition) that makes no progress."
          description: A member hangs, or a message keeps failing. chorale groups show names the member or the message. Fix the cause, or skip the message with chorale groups skip.

      - alert: ChoraleGroupStopped
        expr: max by (job, group) (last_over_time(chorale_group_stopped[1m])) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The consumer group {{ $labels.group }} of {{ $labels.job }} has unhandled messages, but no members."
          description: Start the group's consumers. If the group is no longer needed, run chorale groups delete. See chorale groups list.

      - alert: ChoraleGroupDeadLetters
        expr: max by (job, group) (last_over_time(chorale_group_dead_letters[1m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The consumer group {{ $labels.group }} of {{ $labels.job }} has messages in its dead-letter queue."
          description: These messages have failed repeatedly. chorale groups dead-letters list shows them with their errors. Fix the cause and retry the messages, or drop them.

      - alert: ChoraleGroupBehind
        # A group that is stuck or stopped has its own alert.
        expr: |
          max by (job, group) (last_over_time(chorale_group_lag_seconds[1m])) > 300
            unless on (job, group) last_over_time(chorale_group_stalled_seconds[1m]) > 60
            unless on (job, group) last_over_time(chorale_group_stopped[1m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The consumer group {{ $labels.group }} of {{ $labels.job }} has a consumer lag of more than five minutes."
          description: Add members, up to the group's number of slots (partitions). chorale groups show tells whether one slot has most of the lag.

      - alert: ChoraleGroupMessagesExpireSoon
        expr: max by (job, group) (last_over_time(chorale_group_expires_soon[1m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Retention will soon delete messages that the consumer group {{ $labels.group }} of {{ $labels.job }} hasn't handled."
          description: Let the group catch up, or raise the retention limit. chorale groups show names the retention policy.

      - alert: ChoraleGroupMessagesExpired
        expr: max by (job, group) (last_over_time(chorale_group_expired[1m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Retention has deleted messages that the consumer group {{ $labels.group }} of {{ $labels.job }} hasn't handled."
          description: To accept the loss and let the group continue, run chorale groups skip. See "Retention" in /usr/share/doc/chorale/docs/reference/groups.md.

      - alert: ChoraleGroupMetricsLate
        expr: max by (job) (chorale_groups_measure_delay_seconds) > 600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The leader of {{ $labels.job }} can't measure the lag of all consumer groups in time, so the alerts about groups can be late."
          description: Delete unused groups that are far behind, because their lag takes longest to measure. If the object store hangs, see /usr/share/doc/chorale/docs/how-to/object-store.md.

  - name: chorale-node
    rules:
      - alert: ChoraleNodeDown
        expr: up{job=~"chorale.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus can't read the metrics of {{ $labels.instance }}."
          description: If the node runs, check /readyz and the credentials of Prometheus. Otherwise see /usr/share/doc/chorale/docs/how-to/runbooks/lost-node.md.

      - alert: ChoraleNodeNotReady
        # A new node copies for hours. If that copy isn't gaining, it reports another kind of problem.
        expr: chorale_ready == 0 unless on (job, instance) chorale_problem{kind="files_missing"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} isn't ready."
          description: /readyz and chorale status give the reason.

      - alert: ChoraleNodeLags
        # The node lacks entries that the cluster had committed two minutes ago. This check works at any message rate.
        expr: chorale_raft_applied_index < on (job) group_left max by (job) (chorale_raft_commit_index offset 2m)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is more than two minutes behind the leader."
          description: Its subscribers get messages late. Check the node's disk, CPU load and network.

      - alert: ChoraleDeliveryLate
        # last_over_time bridges the moments in which a node at its limit catches up.
        expr: last_over_time(chorale_problem{kind="delivery_late"}[1m])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is short of CPU time, so its subscribers get new messages more than a second late."
          description: Nothing is lost. Give the node more CPUs, or add a node. See /usr/share/doc/chorale/docs/how-to/sizing.md.

      - alert: ChoraleDiskFull
        expr: chorale_disk_low == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full, so the node refuses new messages."
          description: See /usr/share/doc/chorale/docs/how-to/runbooks/full-disk.md.

      - alert: ChoraleDiskSlow
        # last_over_time bridges the pauses of publishers, in which the node syncs nothing.
        expr: last_over_time(chorale_problem{kind="disk_slow"}[2m])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow."
          description: Check whether it is throttled, failing, or busy with other work. If the node is the leader, make another node the leader with chorale members transfer-leadership.

      - alert: ChoraleDiskFillsUp
        expr: |
          predict_linear(chorale_disk_free_bytes[6h], 24 * 3600) < chorale_disk_reserve_bytes
            and chorale_disk_free_bytes / chorale_disk_size_bytes < 0.4
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within a day."
          description: See /usr/share/doc/chorale/docs/how-to/runbooks/full-disk.md.

      - alert: ChoraleFilesMissing
        # A node that is copying files is making progress.
        expr: chorale_data_missing_files > 0 and rate(chorale_fetch_received_bytes_total[5m]) == 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lacks data files, and isn't receiving them from other nodes."
          description: See "Damaged data files" in /usr/share/doc/chorale/docs/how-to/operating.md.

      - alert: ChoraleFilesDamaged
        expr: increase(chorale_scrub_damaged_files_total[1d]) > 0 or increase(chorale_data_mismatches_total[1d]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found wrong bytes in a data file."
          description: The node repairs the file. Check its disk and its memory, and run chorale verify --deep.

      - alert: ChoraleObjectStoreFails
        expr: chorale_object_store_failing == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't read, write or delete objects in the object store (tiered storage)."
          description: >-
            Run chorale status. If all machines have rebooted, the cluster is fenced, which means that it deletes no objects because it may be a copy of another cluster.
            Erasures then can't finish until you run chorale objects --take-over.
            See "Copies of a cluster" and "If the store fails" in /usr/share/doc/chorale/docs/how-to/object-store.md.

      - alert: ChoraleErasureStuck
        expr: max by (job) (time() - (chorale_erasure_begin_timestamp_seconds > 0)) > 12 * 3600
        labels: {severity: warning}
        annotations:
          summary: "A batch of erasures (chorale delete --erase) began more than 12 hours ago, and isn't done."
          description: The erased data may still be on disks. chorale erasures list says what delays the batch. See "Erasing" in /usr/share/doc/chorale/docs/how-to/deleting.md.

      - alert: ChoraleDeletionWaits
        expr: max by (job, group) (chorale_deletion_wait_seconds) > 6 * 3600
        labels: {severity: warning}
        annotations:
          summary: "The consumer group {{ $labels.group }} hasn't handled a deletion of topics for more than 6 hours, so it may still have copies of their messages."
          description: Start the group's consumers, or delete the group. See "Groups with copies" in /usr/share/doc/chorale/docs/how-to/deleting.md.

      - alert: ChoraleClockWrong
        expr: chorale_problem{kind="clock_wrong"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong by more than 10 seconds, so the node can't become the leader."
          description: Check its time synchronization (NTP).

      - alert: ChoraleCertificateExpires
        expr: chorale_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The certificate or the CA of {{ $labels.instance }} expires within two weeks."
          description: See "Renewing a certificate" in /usr/share/doc/chorale/docs/how-to/security.md.

      - alert: ChoralePanics
        expr: increase(chorale_handler_panics_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A request to {{ $labels.instance }} has hit a bug."
          description: The node keeps running. Report the stack trace in its log.
