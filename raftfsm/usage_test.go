package raftfsm

import (
	"errors"
	"testing"

	"chorale/internal/access"
	"chorale/internal/message"
)

// TestStoredBytes restores a snapshot after each publish. All messages have the same size.
func TestStoredBytes(t *testing.T) {
	f := newFixture(t, 1<<20)
	tenant := f.token(access.Credential{}, "tenant", "a/**").ID
	size := uint64(message.Stride(len(message.NewRecord(message.Draft{}, 0, 1, 0, 0))))
	limit := func(scope access.Scope, messages uint64) {
		f.must(Encode(access.Change{Limit: &access.Limit{Scope: scope, Quota: access.Quota{StoredBytes: messages * size}}}))
	}
	publish := func(what string, by access.ID, number uint64, want OutcomeKind, topics ...string) {
		t.Helper()
		var b message.Builder
		var entries []message.Entry
		for _, name := range topics {
			entries = append(entries, message.Entry{Topic: name})
		}
		b.Add(number, entries...)
		id := message.ProducerID{byte(min(number, 1))}
		batch := b.Encode(nil, id)
		message.SetProducer(batch, id, uint64(by))
		if got := f.must(EncodePublish(at(1), [][]byte{batch})).Outcomes[0][0].Kind; got != want {
			t.Errorf("%s: got %v, want %v", what, got, want)
		}
		snapshot := f.snapshot()
		f.open()
		if err := f.restore(snapshot); err != nil {
			t.Fatal(err)
		}
	}
	limit(access.Scope{Token: "tenant"}, 4)
	limit(access.Scope{Subtree: "a/b/**"}, 2)
	limit(access.Scope{Subtree: access.AuditTopic + "/**"}, 1)
	publish("the audit log is exempt", 0, 0, Stored, access.AuditTopic, access.AuditTopic)
	publish("the first message", tenant, 1, Stored, "a/b")
	publish("an atomic batch that exceeds the subtree's quota", tenant, 2, StorageFull, "a/x", "a/b", "a/b/c")
	early, _ := f.fsm.Usage()
	publish("the refused atomic batch has used nothing", tenant, 3, Stored, "a/x", "a/x", "a/b")
	publish("the tenant's quota is full, also without a producer", tenant, 0, StorageFull, "a/x")
	publish("a retry isn't charged", tenant, 1, Duplicate, "a/b")
	publish("others ignore the tenant's quota", 0, 0, Stored, "a/x")
	publish("but not the subtree's", 0, 0, StorageFull, "a/b")

	early[0].Bytes = 0 // the first message was deleted; three more came while the leader counted
	f.must(Encode(Recount{Usage: early[0]}))
	publish("there is room for one", tenant, 4, Stored, "a/x")
	publish("but not for two", tenant, 5, StorageFull, "a/x")
	limit(access.Scope{Token: "tenant"}, 0)
	limit(access.Scope{Token: "tenant"}, 9)
	publish("a refusal is final", tenant, 5, StorageFull, "a/x")
	publish("a new quota", tenant, 6, Stored, "a/x")
	if err := f.apply(Encode(Recount{Usage: early[0]})).Err; !errors.Is(err, ErrOutdatedCount) {
		t.Errorf("a count for the removed quota: got %v", err)
	}
}

// TestReplacedTokenUsage checks that a token doesn't get the Usage of the expired one whose name it takes.
func TestReplacedTokenUsage(t *testing.T) {
	f := newFixture(t, 1<<20)
	limit := access.Limit{Quota: access.Quota{StoredBytes: 100}}
	limit.Default = true
	f.must(Encode(access.Change{Limit: &limit}))
	f.must(Encode(access.Change{Create: &access.Token{Name: "t", Hash: "old", Expires: 1}}))
	before, _ := f.fsm.Usage()

	f.must(Encode(access.Change{Create: &access.Token{Name: "t", Hash: "new"}, Now: 1}))
	if after, _ := f.fsm.Usage(); len(after) != 1 || after[0].ID == before[0].ID {
		t.Errorf("the usage was %+v, and is %+v", before, after)
	}
}
