package subscription

import (
	"context"
	"io"
	"testing"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/recovery"
	"chorale/node/status"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/tip"

	"github.com/hashicorp/raft"
)

var testCluster = raftfsm.ClusterID{1}

// follower is a Node with a real state machine, tip and history. A slice takes the place of Raft.
type follower struct {
	*Stream
	t       testing.TB
	log     []raft.Log // the committed entries
	applied int        // how many of them the node has applied
	term    uint64     // of the next entry
	clock   raftfsm.Clock

	lagging  bool  // the node applies entries only when it asks the leader
	isolated error // if not nil, the result of each request to the leader
}

func newFollower(t *testing.T) *follower {
	return newFollowerOf(t, segments.Options{FS: disk.NewMem(1).Mount()})
}

func newFollowerOf(t testing.TB, o segments.Options) *follower {
	topics, recent := topic.NewTable(), tip.New(tip.MinBytes)
	o.Dir, o.Topics, o.MaxSealed = "data", topics, 2
	history, err := segments.Open(o)
	must.OK(t, err)
	state := raftfsm.New(raftfsm.Options{Topics: topics, Tip: recent, History: history})
	source := recovery.Source{History: history, Tip: recent, Topics: topics}

	f := &follower{t: t, term: 1}
	f.Stream = NewStream(f, state, source, nil, func() raftfsm.Clock { return f.clock }, func(e error) error { return e })
	settings := raftfsm.Settings{SegmentBytes: 64 << 10, PayloadLimit: 1 << 20}
	f.commit(raftfsm.Encode(raftfsm.Genesis{Cluster: testCluster, Settings: settings}))
	return f
}

func (f *follower) Sync(context.Context) error {
	for ; f.isolated == nil && f.applied < len(f.log); f.applied++ {
		must.OK(f.t, f.state.Apply(&f.log[f.applied]).(raftfsm.Result).Err)
	}
	return f.isolated
}

// CloseTime lets the clock reach t, and commits an entry.
func (f *follower) CloseTime(ctx context.Context, t int64) error {
	if f.isolated == nil {
		f.clock.Time = max(f.clock.Time, t)
		f.commit(raftfsm.EncodePublish(f.clock, nil))
	}
	return f.Sync(ctx)
}

func (f *follower) ClusterReadiness() status.Readiness { return status.Readiness{} }

func (f *follower) ClusterEnd(ctx context.Context) (uint64, error) {
	err := f.Sync(ctx)
	return f.state.End(), err
}

func (f *follower) AwaitSeq(ctx context.Context, seq uint64) error {
	if seq <= f.state.End() {
		return nil
	}

	end, err := f.ClusterEnd(ctx)
	if err == nil && end < seq {
		return &BeyondEndError{After: seq, End: end}
	}
	return err
}

func (f *follower) commit(entry []byte) {
	f.log = append(f.log, raft.Log{Index: uint64(len(f.log) + 1), Term: f.term, Data: entry})
	if !f.lagging {
		must.OK(f.t, f.Sync(f.t.Context()))
	}
}

// publish commits a message for each topic. The nth message is published n seconds after 1970 began.
func (f *follower) publish(payloadBytes int, topics ...string) {
	for _, name := range topics {
		f.clock.Time += int64(time.Second)
		f.clock.Uptime += int64(time.Second)

		var b message.Builder
		b.Add(0, message.Entry{Topic: name, Draft: message.Draft{Payload: make([]byte, payloadBytes)}})
		f.commit(raftfsm.EncodePublish(f.clock, [][]byte{b.Encode(nil, message.ProducerID{})}))

		if history := f.source.History; must.Get(history.BuildOne()) {
			f.commit(raftfsm.Encode(segments.Edit{Add: history.Proposals()}))
		}
	}
}

func (f *follower) delete(filter string) {
	f.commit(raftfsm.Encode(raftfsm.Delete{Filter: filter, AsOf: f.state.End(), Clock: f.clock}))
}

// try subscribes. The default filter is a/**.
func (f *follower) try(q Request) (*Subscription, error) {
	if q.Filters == nil {
		q.Filters = []string{"a/**"}
	}
	q.Now = time.Unix(0, f.clock.Time)

	s, err := f.Subscribe(f.t.Context(), q)
	if err == nil {
		f.t.Cleanup(s.Close)
	}
	return s, err
}

func (f *follower) open(q Request) *Subscription {
	f.t.Helper()
	s, err := f.try(q)
	must.OK(f.t, err)
	return s
}

// read returns the seqs that a subscription delivers until it ends or has caught up.
func (f *follower) read(s *Subscription) (seqs []uint64) {
	f.t.Helper()
	for s.Position() < f.state.End() {
		records, progress, err := s.Next(f.t.Context(), nil, 1<<20)
		if err == io.EOF {
			break
		}
		must.OK(f.t, err)

		before := len(seqs)
		for r := range message.Records(records) {
			seqs = append(seqs, r.Seq())
		}
		must.Equal(f.t, progress.Count, len(seqs)-before)
		must.Equal(f.t, progress.Scanned, s.Position())
	}
	return seqs
}
