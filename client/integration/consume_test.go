package integration

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/choraletest"
)

// shop is a cluster on which a group copies orders/** to out.
type shop struct {
	*choraletest.Cluster
	t   *testing.T
	ctx context.Context
	c   *client.Client
}

func newShop(t *testing.T, options ...choraletest.Option) *shop {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	cluster := choraletest.Start(t, options...)
	return &shop{cluster, t, ctx, cluster.Client()}
}

func (s *shop) must(err error) {
	s.t.Helper()
	must.OK(s.t, err)
}

// order publishes the numbers in [from, to) to ten keys.
func (s *shop) order(from, to int) {
	p, err := s.c.Publisher(client.PublisherOptions{})
	s.must(err)
	for i := from; i < to; i++ {
		p.Publish(s.ctx, client.Message{Topic: fmt.Sprintf("orders/%d/%d", i%10, i%3), Payload: fmt.Append(nil, i)})
	}
	s.must(p.Close(s.ctx))
}

func billing(slots int) client.ConsumeOptions {
	return client.ConsumeOptions{Group: client.GroupOptions{
		Name: "billing", Filters: []string{"orders/**"}, Slots: slots, KeyLevels: 2,
	}}
}

type handler = func(context.Context, client.Input) ([]client.Message, error)

func copyOrder(_ context.Context, in client.Input) ([]client.Message, error) {
	return []client.Message{{Topic: "out", Payload: in.Payload}}, nil
}

// start runs Consume. The result stops it, and returns its error.
func (s *shop) start(c *client.Client, o client.ConsumeOptions, handle handler) (stop func() error) {
	ctx, cancel := context.WithCancel(s.ctx)
	ended := make(chan error, 1)
	go func() { ended <- c.Consume(ctx, o, handle) }()
	stop = sync.OnceValue(func() error {
		cancel()
		return <-ended
	})
	s.t.Cleanup(func() { _ = stop() })
	return stop
}

// read returns the messages of a topic, after it has at least n.
func (s *shop) read(name string, n int) (all []client.Delivery) {
	s.t.Helper()
	wait.Until(s.ctx, 10*time.Millisecond, func() bool {
		sub, err := s.c.Subscribe(s.ctx, client.SubscribeOptions{Filters: []string{name}, Until: client.AtTip()})
		s.must(err)
		all = nil
		for d, err := range sub.Messages(s.ctx) {
			s.must(err)
			all = append(all, d)
		}
		return len(all) >= n
	})
	return all
}

// wantCopies checks that out has the numbers below n once, and in order per key.
func (s *shop) wantCopies(n int) {
	s.t.Helper()
	next := []int{0, 1, 2, 3, 4, 5, 6, 7, 8, 9}
	all := s.read("out", n)
	for _, d := range all {
		i, _ := strconv.Atoi(string(d.Payload))
		if next[i%10] != i {
			s.t.Fatalf("got output %d, want %d", i, next[i%10])
		}
		next[i%10] += 10
	}
	if len(all) != n {
		s.t.Fatalf("got %d outputs, want %d", len(all), n)
	}
}

func (s *shop) awaitOwners(want int) {
	s.t.Helper()
	if !wait.Until(s.ctx, 10*time.Millisecond, func() bool {
		g, _ := s.c.Group(s.ctx, "billing", client.DescribeOptions{})
		owners := map[string]bool{}
		for _, slot := range g.Slots {
			owners[slot.Owner] = true
		}
		return len(owners) == want && !owners[""]
	}) {
		s.t.Fatalf("the slots never had %d owners", want)
	}
}

func TestConsumeThroughFailures(t *testing.T) {
	s := newShop(t, choraletest.Nodes(3))
	doomed := s.Dial(client.Options{})
	stopFirst := s.start(s.c, billing(4), copyOrder)
	s.order(0, 500)
	stopDoomed := s.start(doomed, billing(4), copyOrder)
	s.start(s.c, billing(4), copyOrder)
	s.order(500, 1000)
	s.awaitOwners(3)
	s.KillLeader()
	s.order(1000, 1500)
	doomed.Close()
	s.order(1500, 2000)
	if err := stopFirst(); err != nil && !errors.Is(err, client.ErrUncertain) {
		t.Error(err)
	}
	s.order(2000, 2500)
	s.wantCopies(2500)
	if err := stopDoomed(); err != nil && !errors.Is(err, client.ErrClosed) {
		t.Errorf("the closed client: got %v", err)
	}
}

// TestOrderlyStopRepeatsNothing matters to handlers with effects outside the cluster.
func TestOrderlyStopRepeatsNothing(t *testing.T) {
	s := newShop(t)
	s.order(0, 30)
	var got []string
	for range 3 {
		ctx, cancel := context.WithCancel(s.ctx)
		s.must(s.c.Consume(ctx, billing(1), func(_ context.Context, in client.Input) ([]client.Message, error) {
			if got = append(got, string(in.Payload)); len(got)%10 == 0 {
				cancel()
			}
			return nil, nil
		}))
		cancel()
	}
	for i := range 30 {
		if got[i] != fmt.Sprint(i) {
			t.Fatalf("got %q", got)
		}
	}
}

// TestStoppingMemberLeavesWhileItsHandlerHangs has a handler that ignores its context, as one in a deadlock does.
func TestStoppingMemberLeavesWhileItsHandlerHangs(t *testing.T) {
	s := newShop(t)
	s.order(0, 10)
	o := billing(1)
	o.Group.Timeout = time.Second
	hanging, wake := make(chan struct{}), make(chan struct{})
	hang := sync.OnceFunc(func() { close(hanging) })
	stop := s.start(s.c, o, func(ctx context.Context, in client.Input) ([]client.Message, error) {
		hang()
		wait.For(s.ctx, wake)
		return copyOrder(ctx, in)
	})
	wait.For(s.ctx, hanging)
	go stop()
	s.start(s.c, billing(1), copyOrder)
	s.wantCopies(10)
	close(wake)
	s.must(stop())
	s.wantCopies(10)
}

// TestInterruptedHandlerLosesNothing stops Consume during each message. A context ends before its children do, and the
// more children it has, the longer the handler and Consume can disagree about that.
func TestInterruptedHandlerLosesNothing(t *testing.T) {
	const rounds, children = 10, 20_000
	s := newShop(t)
	s.order(0, rounds)
	for range rounds {
		running, stop := context.WithCancel(s.ctx)
		s.must(s.c.Consume(running, billing(1), func(ctx context.Context, _ client.Input) ([]client.Message, error) {
			for range children {
				_, cancel := context.WithCancel(ctx)
				_ = cancel // the child ends with ctx
			}
			go stop()
			<-ctx.Done()
			return nil, ctx.Err()
		}))
		stop()
	}
	g, err := s.c.Group(s.ctx, "billing", client.DescribeOptions{})
	s.must(err)
	if seq := g.Slots[0].Position.Seq(); seq != 0 {
		t.Errorf("no message was handled, but the group is at seq %d", seq)
	}
}

// TestErrorOfAnotherLease checks that a member doesn't abandon a slot that it still has.
func TestErrorOfAnotherLease(t *testing.T) {
	s := newShop(t)
	var calls atomic.Int32
	err := s.c.JoinGroup(s.ctx, billing(1).Group, func(context.Context, *client.Lease) error {
		if calls.Add(1) > 1 {
			return errors.New("the member has hidden the first error")
		}
		return client.ErrLeaseLost
	})
	if !errors.Is(err, client.ErrLeaseLost) {
		t.Errorf("got %v", err)
	}
}

func TestChangeRunningGroup(t *testing.T) {
	s := newShop(t)
	s.order(0, 10)
	o := billing(2)
	o.Group.From = client.Tip()
	_, err := s.c.CreateGroup(s.ctx, o.Group)
	s.must(err)
	o.Group.Slots, o.Group.KeepLayout = 3, true
	if err := s.c.Consume(s.ctx, o, copyOrder); !errors.Is(err, client.ErrRefused) {
		t.Errorf("other slots: got %v", err)
	}
	ended := make(chan error, 1)
	o.Group = client.GroupOptions{Name: "billing"}
	go func() { ended <- s.c.Consume(s.ctx, o, copyOrder) }()
	s.awaitOwners(1)
	_, err = s.c.SeekGroup(s.ctx, "billing", client.First())
	s.must(err)
	s.wantCopies(10)
	_, err = s.c.SetGroupFilters(s.ctx, "billing", "orders/1/**")
	s.must(err)
	s.order(10, 12)
	if all := s.read("out", 11); string(all[10].Payload) != "11" {
		t.Errorf("with new filters: got order %s", all[10].Payload)
	}
	deleted, err := s.c.DeleteGroup(s.ctx, "billing")
	s.must(err)
	if err := <-ended; !deleted || !errors.Is(err, client.ErrNoGroup) {
		t.Errorf("deleted: %v; the member got %v", deleted, err)
	}
}

// TestSlowHandlerKeepsItsSlot needs a member that can answer within 2.4 s, which an overloaded machine may prevent. So
// the handler only has to get through once.
func TestSlowHandlerKeepsItsSlot(t *testing.T) {
	if testing.Short() {
		t.Skip("it waits for a timeout")
	}
	s := newShop(t)
	o := billing(1)
	o.Group.Timeout = 3 * time.Second
	var joins atomic.Int32
	o.Group.OnJoined = func() { joins.Add(1) }
	s.order(0, 1)
	s.start(s.c, o, func(ctx context.Context, in client.Input) ([]client.Message, error) {
		for before := int32(0); before != joins.Load(); {
			before = joins.Load()
			slow, cancel := context.WithTimeout(ctx, o.Group.Timeout*4/3)
			<-slow.Done()
			cancel()
			if ctx.Err() != nil {
				return nil, ctx.Err()
			}
		}
		return copyOrder(ctx, in)
	})
	s.wantCopies(1)
}

// TestRetentionKeepsThePosition lets all messages expire, also those that the group hasn't handled.
func TestRetentionKeepsThePosition(t *testing.T) {
	s := newShop(t)
	s.order(0, 10)
	stop := s.start(s.c, billing(1), copyOrder)
	s.wantCopies(10)
	s.must(stop())
	s.order(10, 11)
	_, err := admin.New(s.c).SetRetention(s.ctx, admin.RetentionPolicy{Filter: "orders/**", MaxAge: time.Second})
	s.must(err)
	wait.Until(s.ctx, 50*time.Millisecond, func() bool {
		_, err := s.c.Get(s.ctx, "orders/0/1", client.GetOptions{})
		return errors.Is(err, client.ErrNoMessage)
	})
	stop = s.start(s.c, billing(1), copyOrder)
	if f := s.blockedBy(""); !f.Gap {
		t.Fatalf("got %v", f)
	}
	s.must(stop())
	o, gaps := billing(1), make(chan client.Gap, 100)
	o.OnExpired = func(e client.Gap) { gaps <- e }
	s.start(s.c, o, copyOrder)
	if gap := <-gaps; gap.Filter != "orders/0/1" || gap.After != 10 {
		t.Errorf("got the gap %v", gap)
	}
	if !wait.Until(s.ctx, 10*time.Millisecond, func() bool {
		g, err := s.c.Group(s.ctx, "billing", client.DescribeOptions{})
		return err == nil && g.Slots[0].Position.Seq() > 10
	}) {
		t.Error("the gap was never committed")
	}
}

// TestCopiesHaveRoomForThePublisher passes on messages whose headers are at the limit. A commit that the cluster
// refuses would stop the group at such a message for ever.
func TestCopiesHaveRoomForThePublisher(t *testing.T) {
	s := newShop(t)
	p, err := s.c.Publisher(client.PublisherOptions{})
	s.must(err)
	publish := func(topic string, room int) {
		large := client.Header{Key: "k", Value: make([]byte, 64<<10-len("..k..")-room)}
		_, err := p.Publish(s.ctx, client.Message{Topic: topic, Headers: []client.Header{large}}).Wait(s.ctx)
		s.must(err)
	}
	publish("orders/1", len("..chorale-errorno..chorale-groupbilling..chorale-topicorders/1..chorale-seq1"))
	publish("orders/before", 0)
	_, err = admin.New(s.c).ChangeSettings(s.ctx, admin.Settings{RecordPublisher: admin.On})
	s.must(err)
	publish("orders/after", len("..chorale-publisherroot"))
	publish("orders/full", 0)
	s.must(p.Close(s.ctx))
	o := billing(1)
	o.Attempts, o.DeadLetter = 1, "copies"
	stop := s.start(s.c, o, func(_ context.Context, in client.Input) ([]client.Message, error) {
		if in.Topic == "orders/1" {
			return nil, errors.New("no")
		}
		return []client.Message{{Topic: "copies", Headers: in.Headers}}, nil
	})
	for i, want := range []int{6, 2, 3, 3} { // the later inputs have a publisher, which becomes a claimed-publisher
		if d := s.read("copies/**", 4)[i]; d.Publisher() != "root" || len(d.Headers) != want {
			t.Errorf("copy %d has %d headers and the publisher %q", i, len(d.Headers), d.Publisher())
		}
	}
	s.must(stop())
}

// TestSlotBehindManyPolicies resumes after each message, behind more trim points than a slot's position has room for.
// The slot must stop only at a topic that has lost a message.
func TestSlotBehindManyPolicies(t *testing.T) {
	s, want := newShop(t), []string{"a", "b", "c", "d", "messages of orders/7/x after seq 0 up to 2 have expired"}
	var last uint64
	for i, payload := range want[:4] {
		last = s.put("orders/kept", payload)
		if i == 0 {
			s.put("orders/7/x", "lost")
		}
	}
	a := admin.New(s.c)
	for _, age := range []time.Duration{time.Millisecond, time.Hour} { // removing a policy would drop its trim point
		for i := range 40 {
			_, err := a.SetRetention(s.ctx, admin.RetentionPolicy{Filter: fmt.Sprintf("orders/%d/**", i), MaxAge: age})
			s.must(err)
		}
		wait.Until(s.ctx, 10*time.Millisecond, func() bool {
			r, _ := a.Retention(s.ctx)
			return len(r.GetTrimPoints()) == 40 && r.TrimPoints[0].Seq > last
		})
	}
	s.put("orders/7/x", "after the gap")
	o := billing(1).Group
	o.From = client.AfterSeq(0)
	var got []string
	for range want {
		s.must(s.c.JoinGroup(s.ctx, o, func(ctx context.Context, lease *client.Lease) error {
			sub, err := lease.Subscribe(ctx, client.SubscribeOptions{})
			if err != nil {
				return err
			}
			defer sub.Close()
			d, err := sub.Next(ctx)
			if lost, ok := errors.AsType[*client.GapError](err); ok {
				got = append(got, lost.Gap.String())
				return nil
			} else if err != nil {
				return err
			}
			got = append(got, string(d.Payload))
			return lease.Commit(ctx, d.Position())
		}))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

// TestNewGroupReportsExpiry has a group that hasn't handled its first message when that expires. What had expired
// before the group was created is no loss.
func TestNewGroupReportsExpiry(t *testing.T) {
	for _, filter := range []string{"orders/1", "orders/**", "**"} {
		t.Run(filter, func(t *testing.T) {
			s := newShop(t)
			expire := func(filter, name string) {
				_, err := admin.New(s.c).SetRetention(s.ctx, admin.RetentionPolicy{Filter: filter, MaxAge: time.Millisecond})
				s.must(err)
				wait.Until(s.ctx, 10*time.Millisecond, func() bool {
					_, err := s.c.Get(s.ctx, name, client.GetOptions{})
					return errors.Is(err, client.ErrNoMessage)
				})
			}
			wantLoss := func(want client.Loss) {
				g, err := s.c.Group(s.ctx, "billing", client.DescribeOptions{Lag: true})
				s.must(err)
				if g.Lag.Loss != want {
					t.Errorf("got the loss %v, want %v", g.Lag.Loss, want)
				}
			}
			// gaps reads all messages, and commits nothing.
			gaps := func() (topics []string) {
				o := client.SubscribeOptions{Until: client.AtTip()}
				o.OnExpired = func(g client.Gap) { topics = append(topics, g.Filter) }
				s.must(s.c.JoinGroup(s.ctx, billing(1).Group, func(ctx context.Context, lease *client.Lease) error {
					sub, err := lease.Subscribe(ctx, o)
					if err != nil {
						return err
					}
					defer sub.Close()
					for err == nil {
						_, err = sub.Next(ctx)
					}
					if errors.Is(err, io.EOF) {
						return nil
					}
					return err
				}))
				return topics
			}

			s.put("orders/1", "unhandled")
			s.put("orders/2", "expires before the group exists")
			expire("orders/2", "orders/2")
			if got := gaps(); got != nil {
				t.Fatalf("the new group has gaps in %q", got)
			}
			wantLoss(client.LossNone)

			expire(filter, "orders/1")
			if got := gaps(); !slices.Equal(got, []string{"orders/1"}) {
				t.Fatalf("got gaps in %q, want one in orders/1", got)
			}
			wantLoss(client.LossCertain)
		})
	}
}
