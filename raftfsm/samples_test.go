package raftfsm

import (
	"encoding/json"

	"chorale/internal/access"
	"chorale/internal/jump"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/raftfsm/members"
	"chorale/segments"
	"chorale/segments/manifest"
)

// The samples are the values whose bytes testdata/golden pins. Together they must set every field; see
// TestEveryFieldIsPinned. The fields of a struct have different values, so that exchanging two tags changes the bytes.
// After a change, run make generate.

var (
	sampleSettings = Settings{
		SegmentBytes: 1, PayloadLimit: 2, TopicLimit: 3, EraseInterval: 4, EraseWait: 5, RecordPublisher: On,
	}
	sampleBackup  = Backup{Place: "host:/backup", Index: 1, Seq: 2, Time: 3, Pin: "backup-1"}
	sampleGenesis = Genesis{Cluster: ClusterID{1, 2, 3}, ProducerRetention: 4, Settings: sampleSettings, Capacity: 5}
	sampleJob     = segments.Job{
		Inputs: []segments.Hash{{1}, {2}}, Cuts: []string{"b", "c/d"}, Only: []segments.Hash{{2}}, Erases: true,
		GatherBytes: 3, Overtakes: 4,
	}
	sampleObject = manifest.Object{Key: "key", Footer: []byte{1, 2, 3}}
	sampleRule   = retention.Rule{Filter: "a/**", Age: 1, Bytes: 2, KeepLast: 3}
	sampleQuota  = access.Quota{
		Messages: 1, Bytes: 2, ReadBytes: 3, Subscriptions: 4, Topics: 5, StoredBytes: 6,
	}
	sampleKey        = access.Certificate{Fingerprint: "key-" + access.HashSecret("key"), Name: "n1", Expires: 1}
	sampleRevocation = access.Revocation{Certificate: sampleKey, Time: 2}
	sampleNodeKey    = access.NodeCertificate{Certificate: sampleKey, Node: "n1"}

	sampleCredential = access.Credential{
		ID: 1, Hash: "by", CommonName: "s1", Subject: "ann", GroupTokens: []access.ID{1, 2},
	}

	sampleUsage = Usage{ID: 1, Scope: access.Scope{Subtree: "a/**"}, Tenant: 2, Limit: 3, Bytes: 4, Added: 5}
	sampleToken = access.Token{
		ID: 2, Parent: 1, Name: "alice", Hash: "hash", PublicKey: "key", Group: "staff",
		Expires: 3, Quota: sampleQuota, QuotaOwner: 4,
		Rights: access.Rights{
			Publish: []string{"p/**"}, Subscribe: []string{"s/**"}, Admin: []string{"a/**"}, Operate: true,
		},
	}
	sampleFile = segments.FileMeta{
		First:      1,
		Last:       2,
		FirstTime:  3,
		LastTime:   4,
		Messages:   5,
		Bytes:      6,
		Hash:       segments.Hash{7},
		Sum:        8,
		Tier:       9,
		QuietBytes: 11,
		Topics:     10,
		Content:    77,
		FirstTopic: "a",
		LastTopic:  "z/ü<&>",
	}
)

// sampleCommands has at least one command of each kind, by the name of its golden file.
var sampleCommands = map[string]any{
	"genesis":    sampleGenesis,
	"edit":       segments.Edit{Job: 1, Remove: []segments.Hash{{2}}, Add: []segments.FileMeta{sampleFile}, Trims: true},
	"job":        sampleJob,
	"cancel-job": CancelJob{Index: 1},
	"retention":  SetRetention{ID: ChangeID{3}, Retention: Retention{Age: 1, Bytes: 2}, Version: 4},
	"expire":     Expire{Uptime: 1, Oldest: 2},

	"member-join": members.Change{
		Op: members.Join, ID: "n1", Incarnation: 1<<64 - 1, StartID: 2, After: 3, HasData: true,
	},
	"member-remove":    members.Change{Op: members.Remove, ID: "n1"},
	"member-set-voter": members.Change{Op: members.SetVoter, ID: "n1", Voter: true},

	"open-producer":  OpenProducer{Producer: message.ProducerID{1, 2}, Tenant: 3, Instance: 4, Uptime: 5},
	"raise-features": RaiseFeatures{Level: 2},
	"set-rules": SetRules{
		ID: ChangeID{2}, By: sampleCredential, Rules: []retention.Rule{sampleRule}, Version: 3,
	},
	"trim":       Trim{Uptime: 2, Points: []RulePoint{{Rule: sampleRule, Seq: 4}}},
	"drop-files": DropFiles{Files: []segments.Hash{{1}}},
	"settings":   sampleSettings,

	"access-create": access.Change{By: sampleCredential, Create: &sampleToken, Now: 2},
	"access-certificates": access.Change{Certificates: &access.CertificateChange{
		Revoke: []access.Revocation{sampleRevocation}, Reinstate: "key", Use: &sampleNodeKey,
	}},
	"access-revoke": access.Change{Revoke: "alice"},
	"access-rotate": access.Change{Rotate: &access.Rotation{Name: "alice", Hash: "new", PublicKey: "new key"}},
	"access-renew": access.Change{
		Rotate: &access.Rotation{Name: "alice", Hash: "new", GraceEnd: 3, Expires: 4}, Now: 2,
	},
	"access-revoke-keep": access.Change{Revoke: "alice", KeepProducers: true},
	"access-limit": access.Change{
		Limit: &access.Limit{
			Scope: access.Scope{Token: "alice", Subtree: "a/**", Default: true}, Quota: sampleQuota, Owner: "**",
		},
		Remove: access.Quota{Bytes: 1},
	},
	"recount": Recount{Usage: sampleUsage},

	"forget":      Forget{Topics: []uint32{0, 2}},
	"trim-topics": TrimTopics{Rule: sampleRule, Points: []retention.TopicPoint{{ID: 3, Seq: 4}}},
	"delete": Delete{
		By: sampleCredential, Filter: "a/**", Copies: []string{"dead/a/**"}, AsOf: 4,
		CopiesFrom: RegistersAsOf{Prefix: "letterroots/", Version: 5},
		Announce:   true, Erase: true, Clock: Clock{Time: 1, Uptime: 2, Confirmed: true},
	},
	"store-edit": segments.ObjectEdit{
		Version: 1, Uptime: 2, Add: []manifest.Upload{manifest.NewUpload(sampleFile, sampleObject)},
		Deleted: []string{"old"}, Owner: "cluster",
	},

	"begin-erasures":  BeginErasures{Time: 1, Extra: true},
	"release":         Release{Seqs: []uint64{1}},
	"survey":          Survey{Filter: "a/**", Topics: 1, First: true},
	"end-rewrite":     EndRewrite{Batch: 1},
	"finish-erasures": FinishErasures{Batch: 1, Time: 2},
	"record-backup":   RecordBackup{Backup: sampleBackup},
}

// sampleSections returns the JSON sections of a snapshot, by the name of their golden file.
func sampleSections(t tester) map[string]any {
	points := retention.NewTrimPoints([]retention.TrimPoint{{Filter: "a/**", Seq: 1}})
	perTopic := points.PerTopic().With("b/**", []retention.TopicPoint{{ID: 1, Seq: 2}})

	// Few topics and many topics of a deletion have different encodings.
	tombstone := retention.Tombstone{
		Seq: 4, Filter: "d/**", First: 1, Last: 3, Merged: true, Time: 5, Erasure: 6, Tenant: 7, Awaited: true,
	}
	var one, many retention.Block
	one.Add(0)
	for id := range uint32(20) {
		many.Add(1 + id)
	}
	deletions := points.Deletions().With(tombstone, []retention.Block{one}).
		WithExpired([]retention.Deleted{{Name: "c", First: 1, Last: 2}}, points).
		With(retention.Tombstone{Seq: 5, Filter: "e", Awaited: true}, []retention.Block{many})

	return map[string]any{
		"snapshot-state": savedState{
			Features: 1, Genesis: sampleGenesis, Index: 2, Seq: 3, Time: 4, Uptime: 5, ConfirmedTime: 6, Floor: 7, Closed: 8,
			LogBytes:  9,
			Ages:      []retention.Mark{{Seq: 1, Uptime: 2}},
			Retention: Retention{Age: 1, Bytes: 2},
			Versions:  filterVersions{{Filter: 1, Index: 2}},
			Subtrees: Subtrees{
				Rules:      []OwnedRule{{Rule: sampleRule, Owner: "**", Tenant: 1}},
				TrimPoints: points.WithPerTopic(perTopic).WithDeletions(deletions),
			},
			Members: members.List{
				{ID: "n1", Incarnation: 1, StartID: 2, Voter: true, Changed: 3}, {ID: "n2", Removed: true},
			},
			Jobs: Jobs{{
				Index: 1, Job: sampleJob, TrimPoints: points, Spared: []retention.TopicPoint{{ID: 1, Seq: 2}},
			}},
			Access: samplePolicy(t),
			Usages: []Usage{sampleUsage},
			Epochs: Epochs{{ID: 1, Term: 2, First: 3}},
			Erasures: Erasures{
				Count: 3, Active: 1, Permitted: 2, PermitTime: 4,
				Queue: []Erasure{{Number: 3, Filters: []string{"a/**"}, Seq: 1, Tenant: 2, Time: 4}},
				Batches: []ErasureBatch{{
					Number: 1, Erasures: Numbers{{1, 2}}, FirstSeq: 1, LastSeq: 2, LastTime: 3, Seq: 3,
					Begun: 4, Files: 5, Bytes: 6, Index: 7, Done: 8,
				}},
				Backups: []Backup{sampleBackup},
			},
		},
		"snapshot-state-renewed": savedState{Features: Level2, Access: sampleRenewedPolicy(t)},
		"snapshot-manifest": segments.Manifest{
			Jumps:       jump.List{{After: 1, Last: 2}},
			ExpiredTime: 1_700_000_000_000_000_000,
			Files:       []segments.FileMeta{sampleFile},
			Bucket: manifest.Bucket{
				Version: 1,
				Objects: map[segments.Hash]manifest.Object{{7}: sampleObject},
				Retired: []manifest.Retired{{Key: "old", Bytes: 1, Since: 2}},
				Owner:   "cluster",
			},
		},
	}
}

func samplePolicy(t tester) *access.Policy {
	return policyAfter(t, []access.Change{
		{Create: &access.Token{Name: "alice", Hash: access.HashSecret("secret"), Rights: sampleToken.Rights}},
		{Limit: &access.Limit{Scope: access.Scope{Subtree: "a/**"}, Quota: access.Quota{Topics: 5}}},
		{Limit: &access.Limit{Scope: access.Scope{Default: true}, Quota: access.Quota{Bytes: 6}}},
		{Certificates: &access.CertificateChange{Revoke: []access.Revocation{sampleRevocation}}},
		{Certificates: &access.CertificateChange{Use: &sampleNodeKey}},
	})
}

// sampleRenewedPolicy has a token with an origin and an old secret, and a removed token.
func sampleRenewedPolicy(t tester) *access.Policy {
	team := &access.Token{Name: "team", Hash: "team", PublicKey: "key", Rights: access.Rights{Admin: []string{"a/**"}}}
	return policyAfter(t, []access.Change{
		{Create: team},
		{Create: &access.Token{Name: "app", Hash: "app"}, By: access.Credential{ID: 1, Hash: "team"}},
		{Revoke: "team", KeepProducers: true},
		{Create: team, KeepProducers: true},
		{Rotate: &access.Rotation{Name: "team", Hash: "new", PublicKey: "new key", GraceEnd: 5}},
	})
}

func policyAfter(t tester, changes []access.Change) *access.Policy {
	p := new(access.Policy)
	for i, c := range changes {
		var err error
		if p, err = p.Apply(uint64(i+1), c); err != nil {
			t.Fatal(err)
		}
	}
	return p
}

var sampleClock = Clock{Time: 1, Uptime: 2, Confirmed: true}

// sampleBatches returns the batches of the publish entry. Package message pins the format of a batch in detail.
func sampleBatches() [][]byte {
	var plain, numbered message.Builder
	plain.Add(0, message.Entry{Topic: "a/b", Draft: message.Draft{Payload: []byte("one")}})
	numbered.Add(1, message.Entry{Topic: "c", Draft: message.Draft{Payload: []byte("two")}})
	instance := numbered.EncodeInstance(nil, message.ProducerID{'p'}, 3)
	message.SetProducer(instance, message.ProducerID{'p'}, 4)
	return [][]byte{plain.Encode(nil, message.ProducerID{}), instance}
}

// sampleReplica returns a replica whose snapshot uses every binary section: a free topic ID, producers with each kind
// of span, a sealed memtable with a forgotten topic, and an open memtable.
func sampleReplica(t tester) *fixture {
	f := newFixture(t, 0)
	f.must(Encode(Genesis{
		Cluster: testCluster, Settings: Settings{SegmentBytes: 1 << 20, PayloadLimit: 100, TopicLimit: 3},
	}))
	f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: "brief", Age: 1}}}))
	f.publishNames(1, "brief", "a", "a")
	var p, q message.Builder
	p.Add(1, message.Entry{Topic: "a"}, message.Entry{Topic: "b"})
	p.Add(2, message.Entry{Topic: "a"}, message.Entry{Topic: "b", Expected: new(uint64(99))})
	p.Add(3, message.Entry{Topic: "one/too/many"})
	p.Add(4, message.Entry{Topic: "b"})
	q.Add(1, message.Entry{Topic: "a"})
	f.must(EncodePublish(at(2), [][]byte{p.Encode(nil, message.ProducerID{'p'}), q.Encode(nil, message.ProducerID{'q'})}))
	f.must(Encode(OpenProducer{Producer: message.ProducerID{'r'}, Tenant: 5, Instance: 6, Uptime: 2}))
	f.forgetAll(tick)
	f.publishNames(2*tick, "b")
	return f
}

func marshal(t tester, v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return b
}
