package raftfsm

import (
	"strings"
	"testing"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/topic"
)

// TestAccessAfterRestore checks that a node with a snapshot has the same tokens as one that applied the log, and counts
// topics in the same way.
func TestAccessAfterRestore(t *testing.T) {
	limit := func(subtree string, topics uint64) []byte {
		return Encode(access.Change{
			Limit: &access.Limit{Scope: access.Scope{Subtree: subtree}, Quota: access.Quota{Topics: topics}},
		})
	}
	stores := func(f *fixture, topics ...string) bool {
		var entries []message.Entry
		for _, name := range topics {
			entries = append(entries, message.Entry{Topic: name})
		}
		var b message.Builder
		b.Add(0, entries...)
		return f.apply(EncodePublish(Clock{}, [][]byte{b.Encode(nil, message.ProducerID{})})).Outcomes[0][0].Kind == Stored
	}

	// Both nodes begin alike, so the second has cached counts that the restore must replace.
	f, restored := newFixture(t, 1<<20), newFixture(t, 1<<20)
	for _, n := range []*fixture{f, restored} {
		n.must(limit("b/**", 9))
		stores(n, "a/1")
		stores(n, "b/1")
	}

	// Only the first one gets the quota for a/** and the token.
	f.must(limit("a/**", 2))
	f.must(Encode(access.Change{
		Create: &access.Token{Name: "t", Hash: access.HashSecret("s"), Rights: access.Rights{Publish: []string{"a"}}},
	}))

	_, changed := restored.fsm.Access()
	if err := restored.restore(f.snapshot()); err != nil {
		t.Fatal(err)
	}
	<-changed

	for i, n := range []*fixture{f, restored} {
		if p, _ := n.fsm.Access(); p.BySecret("s") == nil || p.BySecret("s").CheckPublish("a") != nil {
			t.Errorf("node %d lacks the token", i)
		}

		for _, c := range []struct {
			what   string
			topics []string
			stored bool
		}{
			{"two new topics with room for one", []string{"a/2", "a/3"}, false},
			{"one new topic twice", []string{"a/2", "a/2"}, true},
			{"the root of the full subtree", []string{"a"}, false},
			{"an existing topic", []string{"a/1"}, true},
		} {
			if got := stores(n, c.topics...); got != c.stored {
				t.Errorf("node %d, %s: stored is %v, want %v", i, c.what, got, c.stored)
			}
		}
	}
}

// TestSnapshotKeepsEachPartOfThePolicy changes one part at a time, because a snapshot omits a policy that looks empty.
func TestSnapshotKeepsEachPartOfThePolicy(t *testing.T) {
	key, quota := access.Certificate{Fingerprint: "key-" + access.HashSecret("k")}, access.Quota{Messages: 1}
	for part, change := range map[string]access.Change{
		"token":         {Create: &access.Token{Name: "t"}},
		"subtree":       {Limit: &access.Limit{Scope: access.Scope{Subtree: "a/**"}, Quota: access.Quota{Topics: 1}}},
		"default quota": {Limit: &access.Limit{Scope: access.Scope{Default: true}, Quota: quota}},
		"revocation":    {Certificates: &access.CertificateChange{Revoke: []access.Revocation{{Certificate: key}}}},
		"node's key":    {Certificates: &access.CertificateChange{Use: &access.NodeCertificate{Certificate: key}}},
	} {
		f, restored := newFixture(t, 1<<20), newFixture(t, 1<<20)
		f.must(Encode(change))
		if err := restored.restore(f.snapshot()); err != nil {
			t.Fatal(err)
		}
		encoded := func(f *fixture) string {
			p, _ := f.fsm.Access()
			b, _ := p.MarshalJSON()
			return string(b)
		}
		if got, want := encoded(restored), encoded(f); got != want {
			t.Errorf("%s: got %s, want %s", part, got, want)
		}
	}
}

// TestRestoreInstallsPolicyFirst checks that a revoked token can't see the topics of a snapshot during a restore.
func TestRestoreInstallsPolicyFirst(t *testing.T) {
	f, restored := newFixture(t, 1<<20), newFixture(t, 1<<20)
	for _, n := range []*fixture{f, restored} {
		n.must(Encode(access.Change{Create: &access.Token{Name: "t", Hash: access.HashSecret("s")}}))
	}
	f.must(Encode(access.Change{Revoke: "t"}))
	valid := true
	restored.fsm.forgot = func() { // the topics have just changed
		p, _ := restored.fsm.Access()
		valid = p.BySecret("s") != nil
	}
	if err := restored.restore(f.snapshot()); err != nil || valid {
		t.Errorf("the token is valid: %v, %v", valid, err)
	}
}

// TestTopicQuotaCountsAlikeAfterRestore compares the two ways to count the topics of a subtree. Nodes that disagree
// would store different messages.
func TestTopicQuotaCountsAlikeAfterRestore(t *testing.T) {
	for name, root := range map[string]string{
		"short": "a",
		"deep":  "a" + strings.Repeat("/a", topic.MaxLevels-2),
		"long":  strings.Repeat("a", topic.MaxBytes-len("/below")),
	} {
		t.Run(name, func(t *testing.T) {
			running, restored := newFixture(t, 1<<20), newFixture(t, 1<<20)
			running.publishNames(0, root, root+"/below", "other")
			quota := access.Limit{Scope: access.Scope{Subtree: root + "/**"}, Quota: access.Quota{Topics: 2}}
			running.must(Encode(access.Change{Limit: &quota}))
			if err := restored.restore(running.snapshot()); err != nil {
				t.Fatal(err)
			}

			if a, b := running.fsm.topicsIn(quota.Subtree), restored.fsm.topicsIn(quota.Subtree); a != 2 || b != 2 {
				t.Errorf("got %d topics, and %d after a restore, want 2", a, b)
			}
		})
	}
}
