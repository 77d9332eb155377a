package expiry

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/access"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/recovery"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"golang.org/x/sync/semaphore"
)

// leader is a state machine with the options for its Expirer, but without Raft. Use it in a synctest bubble.
type leader struct {
	Options
	t     *testing.T
	mu    sync.Mutex
	index uint64
}

func newLeader(t *testing.T) *leader {
	topics := topic.NewTable()
	recent := tip.New(1 << 20)
	start := time.Now()
	h, err := segments.Open(segments.Options{FS: disk.NewMem(1).Mount(), Dir: "data", Topics: topics, MaxSealed: 2})
	if err != nil {
		t.Fatal(err)
	}
	state := raftfsm.New(raftfsm.Options{Topics: topics, Tip: recent, History: h})
	l := &leader{t: t}
	l.Options = Options{
		State: state, History: h, Topics: topics, Log: hclog.NewNullLogger(), ForgetEvery: time.Hour,
		Source:  recovery.Source{History: h, Tip: recent, Topics: topics, TrimPoints: state.AllTrimPoints},
		Propose: func(_ context.Context, command any) error { return l.apply(raftfsm.Encode(command)).Err },
		Uptime:  func() int64 { return int64(time.Since(start)) },
	}
	l.must(raftfsm.Genesis{
		Cluster: raftfsm.ClusterID{1}, Settings: raftfsm.Settings{SegmentBytes: 1 << 20, PayloadLimit: 1 << 20},
	})
	return l
}

func (l *leader) apply(entry []byte) raftfsm.Result {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.index++
	return l.State.Apply(&raft.Log{Index: l.index, Data: entry}).(raftfsm.Result)
}

func (l *leader) must(command any) {
	l.t.Helper()
	if err := l.apply(raftfsm.Encode(command)).Err; err != nil {
		l.t.Fatal(err)
	}
}

// tenant creates a token that administers the subtree of the same name.
func (l *leader) tenant(name string) access.Credential {
	rights := access.Rights{Admin: []string{name + "/**"}}
	l.must(access.Change{Create: &access.Token{Name: name, Hash: access.HashSecret(name), Rights: rights}})
	p, _ := l.State.Access()
	return p.BySecret(name).Credential()
}

func (l *leader) publish(name string, payloadBytes int) raftfsm.OutcomeKind {
	var b message.Builder
	b.Add(0, message.Entry{Topic: name, Draft: message.Draft{Payload: make([]byte, payloadBytes)}})
	now := raftfsm.Clock{Time: 1, Uptime: l.Uptime()}
	return l.apply(raftfsm.EncodePublish(now, [][]byte{b.Encode(nil, message.ProducerID{})})).Outcomes[0][0].Kind
}

// TestSlowTenantDelaysOnlyItself lets the reads of one tenant hang, while it keeps changing its rules.
func TestSlowTenantDelaysOnlyItself(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t)
		slow, other := l.tenant("a"), l.tenant("b")
		for range 40 { // more than the tip holds
			l.publish("a/x/y", 64<<10)
		}
		l.publish("b/x", 1)
		l.publish("b/x", 1)
		hanging := make(chan struct{}, 100)
		l.Source.Lifetimes = func(f *topic.Filters, _ int) (none []recovery.Lifetime, end uint64, ok bool) {
			if f.Match("a/x/y") {
				hanging <- struct{}{}
				<-t.Context().Done()
			}
			return nil, 0, false
		}
		go New(l.Options).RunTenants(t.Context())
		for _, filter := range []string{"a/**", "a/x/**", "a/x/y"} {
			l.must(raftfsm.SetRules{By: slow, Rules: []retention.Rule{{Filter: filter, KeepLast: 1}}})
			time.Sleep(5 * checkEvery)
			l.must(raftfsm.SetRules{By: slow, Rules: []retention.Rule{{Filter: filter}}})
			time.Sleep(5 * checkEvery)
		}
		l.must(raftfsm.SetRules{By: other, Rules: []retention.Rule{{Filter: "b/**", KeepLast: 1}}})
		time.Sleep(2 * checkEvery)
		if bounds := l.State.TrimPoints().PerTopic().Bounds(); len(hanging) != 1 || bounds.Of("b/x") != 42 {
			t.Errorf("%d reads hang, and the trim points are %v; want one read, and seq 41 deleted", len(hanging), bounds.List())
		}
	})
}

// TestRetentionFreesQuota sets a quota on messages that exist already, fills it, and deletes from
// files and from memory.
func TestRetentionFreesQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t)
		size := uint64(message.Stride(len(message.NewRecord(message.Draft{Payload: make([]byte, 1000)}, 0, 1, 0, 0))))
		go New(l.Options).RunTenants(t.Context())
		go New(l.Options).Run(t.Context())
		fill := func(what string, used, room uint64) {
			t.Helper()
			time.Sleep(10 * checkEvery)
			if got, _ := l.State.Usage(); got[0].Bytes != used*size {
				t.Errorf("%s: %d bytes are used, want %d", what, got[0].Bytes, used*size)
			}
			stored := uint64(0)
			for ; stored < 20 && l.publish("a/x", 1000) == raftfsm.Stored; stored++ {
				l.publish("b", 1000)
			}
			if stored != room {
				t.Errorf("%s: %d messages were stored, want %d", what, stored, room)
			}
		}
		for range 4 {
			l.publish("a/x", 1000)
		}
		l.must(access.Change{
			Limit: &access.Limit{Scope: access.Scope{Subtree: "a/**"}, Quota: access.Quota{StoredBytes: 10 * size}},
		})
		fill("a new quota", 4, 6)
		fill("a full quota", 10, 0)

		err := l.History.Cut()
		if _, failed := l.History.BuildOne(); err != nil || failed != nil {
			t.Fatal(err, failed)
		}
		l.must(segments.Edit{Add: l.History.Proposals()})
		l.must(raftfsm.SetRules{Rules: []retention.Rule{{Filter: "a/x", KeepLast: 3}}})
		fill("a trim point within a file", 3, 7)
		l.must(raftfsm.SetRules{Rules: []retention.Rule{{Filter: "a/x", Age: 1}}})
		fill("everything has expired", 0, 10)
	})
}

// TestMessageMovesBeforeCount replaces a tenant's message under a KeepLast rule. That happens after the worker has got
// its work, so its count has neither of them.
func TestMessageMovesBeforeCount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t)
		l.tenant("a")
		l.must(access.Change{Limit: &access.Limit{Scope: access.Scope{Token: "a"}, Quota: access.Quota{StoredBytes: 9000}}})
		l.publish("a/x", 1000)
		wk := &worker{
			Expirer: Expirer{Options: l.Options}, reading: semaphore.NewWeighted(1), counters: map[retention.Rule]*counter{},
			enforced: newEnforced(),
		}
		late := wk.divideWork()[0]
		l.publish("a/x", 1000)
		l.must(raftfsm.SetRules{Rules: []retention.Rule{{Filter: "a/x", KeepLast: 1}}})
		time.Sleep(time.Hour)
		l.publish("b", 1) // moves the clock of the stream
		trim := wk.divideWork()[0]
		wk.check(t.Context(), trim, countBudget)
		wk.recountAll(t.Context(), late)
		wk.recountAll(t.Context(), wk.divideWork()[1])
		if got, _ := l.State.Usage(); got[0].Bytes/1000 != 1 {
			t.Errorf("%d bytes are used, want those of one message", got[0].Bytes)
		}
	})
}
