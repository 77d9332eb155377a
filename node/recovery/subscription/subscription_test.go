package subscription

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/node/status/failure"
	"chorale/raftfsm"
)

// largePayload is more than the tip holds, and more than half of a segment.
const largePayload = 40 << 10

func atSeq(seq uint64) *Moment      { return &Moment{Seq: &seq} }
func atSecond(second int64) *Moment { return &Moment{Time: new(time.Unix(second, 0))} }

// TestStartAndEnd subscribes to a/** after seq 6 of this stream:
//
//	seq     1    2    3  4    5    6  7
//	topic   a/x  a/y  b  a/x  a/z  b  a/y
func TestStartAndEnd(t *testing.T) {
	cases := []struct {
		name    string
		request Request
		want    []uint64
	}{
		{"everything", Request{}, []uint64{1, 2, 4, 5, 7}},
		{"from the oldest", Request{FromOldest: true}, []uint64{1, 2, 4, 5, 7}},
		{"after a seq", Request{After: 4, Cluster: testCluster}, []uint64{5, 7}},
		{"from a time", Request{FromTime: int64(2 * time.Second)}, []uint64{2, 4, 5, 7}},
		{"from the tip", Request{FromTip: true}, []uint64{7}},
		{"the last two", Request{Last: 2}, []uint64{4, 5, 7}},
		{"the last two up to a seq", Request{Last: 2, Until: 4}, []uint64{2, 4}},
		{"until the tip", Request{UntilTip: true}, []uint64{1, 2, 4, 5}},
		{"until a seq", Request{Until: 4}, []uint64{1, 2, 4}},
		{"until a time", Request{End: atSecond(4)}, []uint64{1, 2, 4}},
		{"latest values", Request{FromLatest: true}, []uint64{2, 4, 5, 7}},
		{"latest values, resumed", Request{After: 2, Latest: 6}, []uint64{4, 5, 7}},
		{"values at a seq", Request{FromLatest: true, End: atSeq(3)}, []uint64{1, 2}},
		{"changed values", Request{FromLatest: true, Since: atSeq(2), End: atSeq(4)}, []uint64{4}},
	}

	for place, payloadBytes := range map[string]int{"tip": 1, "files": largePayload} {
		for _, c := range cases {
			t.Run(place+"/"+c.name, func(t *testing.T) {
				f := newFollower(t)
				f.publish(payloadBytes, "a/x", "a/y", "b", "a/x", "a/z", "b")
				s := f.open(c.request)
				f.publish(payloadBytes, "a/y")
				must.Equal(t, f.read(s), c.want)
			})
		}
	}
}

func TestRefusedRequests(t *testing.T) {
	for _, c := range []struct {
		name    string
		request Request
		want    error
	}{
		{"bad filter", Request{Filters: []string{"a//b"}}, failure.ErrInvalid},
		{"too many last messages", Request{Last: MaxLast + 1}, failure.ErrInvalid},
		{"end in the future", Request{End: atSecond(60)}, failure.ErrInvalid},
		{"end among the latest values", Request{FromLatest: true, Until: 1}, failure.ErrInvalid},
		{"other cluster", Request{Cluster: raftfsm.ClusterID{2}}, ErrOtherCluster},
		{"unknown epoch", Request{After: 1, Epoch: 12345}, ErrPositionLost},
		{"newer trim points", Request{TrimVersion: 1}, failure.ErrUnavailable},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFollower(t)
			f.publish(1, "a/x", "a/y")
			_, err := f.try(c.request)
			must.Fail(t, err, c.want)
		})
	}
}

func TestBeyondEnd(t *testing.T) {
	f := newFollower(t)
	f.publish(1, "a/x", "a/y")

	for _, q := range []Request{{After: 3}, {Latest: 3}, {FromLatest: true, End: atSeq(3)}} {
		if _, err := f.try(q); !errors.As(err, new(*BeyondEndError)) {
			t.Errorf("%+v: got %v, want a BeyondEndError", q, err)
		}
	}
}

// TestResumeInEpoch resumes with the epoch of the first leader. A subscriber that has read seq 2 in that epoch has seen
// a message that the cluster has lost, because here seq 2 is from the next leader.
func TestResumeInEpoch(t *testing.T) {
	f := newFollower(t)
	f.publish(1, "a/x")
	epoch := f.open(Request{}).Epoch(1)
	f.term++
	f.publish(1, "a/x")

	must.OK(t, f.CheckPosition(t.Context(), testCluster, epoch, 1))
	must.Equal(t, f.read(f.open(Request{After: 1, Epoch: epoch})), []uint64{2})

	must.Fail(t, f.CheckPosition(t.Context(), testCluster, epoch, 2), ErrPositionLost)
	_, err := f.try(Request{After: 2, Epoch: epoch})
	must.Fail(t, err, ErrPositionLost)
}

// TestStaleOnlyOnRequest checks that a node doesn't present the end of its own stream as the cluster's.
func TestStaleOnlyOnRequest(t *testing.T) {
	f := newFollower(t)
	f.publish(1, "a/x")
	f.lagging = true
	f.publish(1, "a/x")
	f.isolated = failure.ErrUnavailable

	needEnd := []Request{
		{UntilTip: true}, {FromTip: true}, {FromLatest: true}, {Last: 1}, {FindLive: true}, {End: &Moment{}},
	}
	for _, q := range needEnd {
		_, err := f.try(q)
		must.Fail(t, err, failure.ErrUnavailable)
	}
	must.Equal(t, f.read(f.open(Request{})), []uint64{1})

	s := f.open(Request{UntilTip: true, AllowStale: true})
	must.Equal(t, s.Stale, true)
	must.Equal(t, f.read(s), []uint64{1})

	f.isolated = nil
	s = f.open(Request{UntilTip: true, AllowStale: true})
	must.Equal(t, s.Stale, false)
	must.Equal(t, f.read(s), []uint64{1, 2})
}

// TestFallingOffTheTip checks that a slow subscriber continues in the files, and then returns to the tip.
func TestFallingOffTheTip(t *testing.T) {
	f := newFollower(t)
	s := f.open(Request{})
	f.publish(1, "a/x")
	must.Equal(t, f.read(s), []uint64{1})

	f.publish(largePayload, "a/x", "b", "a/y", "a/x")
	must.Equal(t, s.InHistory(), true)
	must.Equal(t, f.read(s), []uint64{2, 4, 5})

	f.publish(1, "a/x")
	must.Equal(t, s.InHistory(), false)
	must.Equal(t, f.read(s), []uint64{6})
}

func TestWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFollower(t)
		s := f.open(Request{})
		woken := make(chan error, 1)
		go func() { woken <- s.Wait(t.Context()) }()
		synctest.Wait()

		f.publish(1, "b")
		synctest.Wait()
		if len(woken) > 0 {
			t.Fatal("Wait returned without a matching message")
		}

		f.publish(1, "a/x")
		must.OK(t, <-woken)
		must.Equal(t, f.read(s), []uint64{2})
	})
}

func eventsOf(s *Subscription) (events []string) {
	for _, d := range s.Deletions() {
		events = append(events, fmt.Sprintf("%s at %d", d.Filter, d.Tombstone.Seq))
	}
	return events
}

func TestDeletionIsAnEvent(t *testing.T) {
	f := newFollower(t)
	f.publish(1, "a/x", "a/y", "b")
	f.delete("a/x") // seq 4
	f.delete("b")   // seq 5
	f.publish(1, "a/x")

	s := f.open(Request{})
	must.Equal(t, f.read(s), []uint64{2, 6})
	must.Equal(t, eventsOf(s), []string{"a/x at 4"})
	must.Equal(t, eventsOf(s), nil)

	// These subscriptions start after the deletion, or end before it.
	for _, q := range []Request{{After: 4}, {FromLatest: true}, {End: atSeq(3)}} {
		s := f.open(q)
		f.read(s)
		must.Equal(t, eventsOf(s), nil)
	}
}

// TestResumeAfterDeletion moves a subscriber to a node that hasn't applied a deletion that the subscriber knows.
func TestResumeAfterDeletion(t *testing.T) {
	f := newFollower(t)
	f.publish(1, "a/x", "a/x", "a/y")
	f.lagging = true
	f.delete("a/x") // seq 4

	must.Equal(t, f.read(f.open(Request{After: 1, LastDeletion: 4})), []uint64{3})
}

// TestManyDeletions checks that a read that stops after eventsPerRead events keeps its later messages for the next one.
func TestManyDeletions(t *testing.T) {
	f := newFollower(t)
	for i := range eventsPerRead + 1 {
		name := fmt.Sprint("a/", i)
		f.publish(1, name)
		f.delete(name)
	}
	f.publish(1, "a/kept")

	s := f.open(Request{})
	records, _, err := s.Next(t.Context(), nil, 1<<20)
	must.OK(t, err)
	must.Equal(t, records, nil)
	must.Equal(t, len(s.Deletions()), eventsPerRead)

	must.Equal(t, f.read(s), []uint64{f.state.End()})
	must.Equal(t, len(s.Deletions()), 1)
}

// TestEndBeforeFirstMessage checks that no moment counts as expired while the history is complete.
func TestEndBeforeFirstMessage(t *testing.T) {
	f := newFollower(t)
	f.publish(1, "a/x")

	for _, second := range []int64{0, -1} {
		if got := f.read(f.open(Request{End: atSecond(second)})); len(got) > 0 {
			t.Errorf("until second %d: got the seqs %d, want none", second, got)
		}
	}
}

// TestLostValueIsReported reads the state at a moment when a topic had a value that KeepLast has since removed.
func TestLostValueIsReported(t *testing.T) {
	f := newFollower(t)
	rule := retention.Rule{Filter: "a/**", KeepLast: 1}
	f.commit(raftfsm.Encode(raftfsm.SetRules{Rules: []retention.Rule{rule}}))
	f.publish(1, "a/y", "a/x", "a/x")
	id, _ := f.source.Topics.View().Lookup("a/x")
	f.commit(raftfsm.Encode(raftfsm.TrimTopics{Rule: rule, Points: []retention.TopicPoint{{ID: id, Seq: 3}}}))

	s := f.open(Request{FromLatest: true, End: atSeq(2)})
	must.Equal(t, f.read(s), []uint64{1})
	lost, _ := s.Deleted()
	must.Equal(t, lost, []Deleted{{Topic: id, Last: 2, Value: true, Replaced: true}})
}

// TestTimesAreClosed makes each kind of request for a time on a node that lacks the messages up to that time.
func TestTimesAreClosed(t *testing.T) {
	for name, q := range map[string]Request{
		"end":        {End: atSecond(2)},
		"values":     {FromLatest: true, End: atSecond(2)},
		"last":       {Last: 1, End: atSecond(2)},
		"first":      {FromLatest: true, Since: atSecond(2), End: atSeq(2)},
		"start":      {FromTime: int64(2 * time.Second)},
		"late start": {FromTime: int64(time.Hour)},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFollower(t)
			f.lagging = true
			f.publish(1, "a/x", "a/y")

			f.isolated = failure.ErrUnavailable
			if _, err := f.try(q); !errors.Is(err, failure.ErrUnavailable) {
				t.Errorf("without a leader: got %v", err)
			}

			f.isolated = nil
			f.open(q)
			q.Now = time.Unix(0, f.clock.Time)
			must.Equal(t, f.state.IsClosed(must.Get(q.timeToClose(f.clock.Time)), f.clock), true)
		})
	}
}
