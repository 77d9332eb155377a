package main

import (
	"context"
	"errors"
	"maps"
	"path/filepath"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/node/choraletest"
)

type balances = map[string]int

func TestRestartEqualsFullReplay(t *testing.T) {
	f := newFixture(t)
	f.wantAfterRestart(balances{})

	f.publish("bank/alice", "100", "-30")
	f.publish("shop/other", "1")
	f.wantAfterRestart(balances{"bank/alice": 70})

	f.publish("bank/alice", "a lot", "5")
	f.publish("bank/bob", "20")
	f.wantAfterRestart(balances{"bank/alice": 75, "bank/bob": 20})
	f.wantAfterFullReplay(balances{"bank/alice": 75, "bank/bob": 20})
}

func TestLiveMessagesAndDeletions(t *testing.T) {
	f := newFixture(t)
	f.publish("bank/alice", "100")
	f.publish("bank/bob", "20")

	var last uint64
	_, err := f.runUntil(f.path, func(s snapshot) bool {
		if last == 0 { // the bank has just gone live
			_, err := f.admin.Delete(t.Context(), "bank/alice")
			f.check(err)
			last = f.publish("bank/alice", "1")
		}
		return s.Position.Seq() >= last
	})
	f.check(err)

	f.wantAfterRestart(balances{"bank/alice": 1, "bank/bob": 20})
	f.wantAfterFullReplay(balances{"bank/alice": 1, "bank/bob": 20})
}

func TestErasureWhileStopped(t *testing.T) {
	f := newFixture(t)
	f.publish("bank/alice", "100")
	f.publish("bank/bob", "20")
	f.wantAfterRestart(balances{"bank/alice": 100, "bank/bob": 20})

	erased, err := f.admin.Erase(t.Context(), "bank/alice")
	f.check(err)
	f.waitUntil(func() bool { // from then on, the cluster can't name the account
		batch, err := f.admin.Erasure(t.Context(), erased.Erasure)
		f.check(err)
		return batch.State == api.ErasureBatch_DONE
	})

	f.wantAfterRestart(balances{"bank/bob": 20})
}

func TestRetention(t *testing.T) {
	for name, policy := range map[string]admin.RetentionPolicy{
		"expired":  {Filter: "bank/alice", MaxAge: time.Millisecond},
		"replaced": {Filter: "bank/alice", KeepLast: 1},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.publish("bank/alice", "1")
			oldPath := f.path + ".old"
			f.wantAfterStart(oldPath, balances{"bank/alice": 1})

			lost := f.publish("bank/alice", "2")
			f.publish("bank/alice", "4")
			f.wantAfterRestart(balances{"bank/alice": 7})

			_, err := f.admin.SetRetention(t.Context(), policy)
			f.check(err)
			f.waitUntil(func() bool {
				kept, err := f.admin.Retention(t.Context())
				f.check(err)
				return len(kept.TrimPoints) > 0 && kept.TrimPoints[0].Seq > lost
			})

			// Only the newest snapshot doesn't need the lost message.
			f.wantAfterRestart(balances{"bank/alice": 7})
			f.wantGap(f.path + ".none")
			f.wantGap(oldPath)
			f.wantGap(oldPath) // the failed start has saved no position after the gap
		})
	}
}

// fixture is a cluster, and the path of a snapshot.
type fixture struct {
	t         *testing.T
	client    *client.Client
	admin     *admin.Admin
	publisher *client.Publisher
	path      string
}

func newFixture(t *testing.T) fixture {
	t.Parallel()
	c := choraletest.Start(t).Client()
	publisher, err := c.Publisher(client.PublisherOptions{})
	if err != nil {
		t.Fatal(err)
	}

	path := filepath.Join(t.TempDir(), "bank.json")
	return fixture{t: t, client: c, admin: admin.New(c), publisher: publisher, path: path}
}

func (f fixture) check(err error) {
	f.t.Helper()
	must.OK(f.t, err)
}

func (f fixture) waitUntil(done func() bool) {
	poll := time.Tick(50 * time.Millisecond)
	for !done() {
		<-poll
	}
}

func (f fixture) publish(topic string, payloads ...string) (lastSeq uint64) {
	f.t.Helper()
	ctx := f.t.Context()
	for _, payload := range payloads {
		ack, err := f.publisher.Publish(ctx, client.Message{Topic: topic, Payload: []byte(payload)}).Wait(ctx)
		f.check(err)
		lastSeq = ack.Seq
	}
	return lastSeq
}

// runUntil runs a bank until it saves a snapshot that done accepts, and returns the content of the file.
func (f fixture) runUntil(path string, done func(snapshot) bool) (snapshot, error) {
	ctx, stop := context.WithCancel(f.t.Context())
	defer stop()

	b := bank{client: f.client, path: path, onSaved: func(s snapshot) {
		if done(s) {
			stop()
		}
	}}
	if err := b.run(ctx); !errors.Is(err, context.Canceled) {
		return snapshot{}, err
	}
	return load(path)
}

func firstSave(snapshot) bool { return true }

func (f fixture) wantAfterStart(path string, want balances) {
	f.t.Helper()
	got, err := f.runUntil(path, firstSave)
	if err != nil || !maps.Equal(got.Balances, want) {
		f.t.Fatalf("got %v and the error %v, want %v", got.Balances, err, want)
	}
}

func (f fixture) wantAfterRestart(want balances) {
	f.t.Helper()
	f.wantAfterStart(f.path, want)
}

func (f fixture) wantAfterFullReplay(want balances) {
	f.t.Helper()
	f.wantAfterStart(filepath.Join(f.t.TempDir(), "bank.json"), want)
}

func (f fixture) wantGap(path string) {
	f.t.Helper()
	if got, err := f.runUntil(path, firstSave); !errors.Is(err, client.ErrExpired) {
		f.t.Fatalf("got %v and the error %v, want a gap", got.Balances, err)
	}
}
