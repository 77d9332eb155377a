package delivery

import (
	"context"
	"errors"
	"sync"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/node/monitor"
	"chorale/raftfsm"
)

// stuckSubscription subscribes to new messages. The client takes no frame until the test calls resume.
func (r rig) stuckSubscription(t *testing.T, filter string) (sub *monitor.Subscription, resume func()) {
	ctx, cancel := context.WithCancel(t.Context())
	stuck, resume := context.WithCancel(ctx)
	ids := make(chan uint64, 1)

	var sender sync.WaitGroup
	sender.Go(func() {
		q := &api.SubscribeRequest{
			Filters: []string{filter}, Start: &api.SubscribeRequest_FromTip{FromTip: true}, ReportHandled: true,
		}
		_ = r.node.Subscribe(ctx, root{}, q, func(f *api.Frame) error {
			if id, _, ok := ParseSubscriptionID(f.Opened.GetSubscriptionId()); ok {
				ids <- id
			}
			<-stuck.Done()
			return nil
		})
	})
	t.Cleanup(func() {
		cancel()
		sender.Wait()
	})
	return r.node.Subscriptions.Find(<-ids), resume
}

// replace publishes to the topic a, and removes its earlier messages, as KeepLast does.
func (r rig) replace(t *testing.T) {
	r.Publish("", "a")
	id, _ := r.Stream().Source().Topics.View().Lookup("a")
	trim := raftfsm.TrimTopics{Rule: keepOne, Points: []retention.TopicPoint{{ID: id, Seq: r.State().End()}}}
	if err := r.Raft().Propose(t.Context(), trim); !errors.Is(err, raftfsm.ErrNotExpired) { // the leader was faster
		must.OK(t, err)
	}
}

var keepOne = retention.Rule{Filter: "a", KeepLast: 1}

func newKeepingRig(t *testing.T) rig {
	r := newRig(t)
	rules := raftfsm.SetRules{By: root{}.Token().Credential(), Rules: []retention.Rule{keepOne}}
	must.OK(t, r.AsLeader().SetRules(t.Context(), rules))
	r.Publish("", "a")
	r.replace(t)
	return r
}

// TestCatchUpPassesRemovals removes an acknowledged message during the call, before the subscription has read it.
func TestCatchUpPassesRemovals(t *testing.T) {
	t.Parallel()
	for name, remove := range map[string]func(rig, *testing.T){
		"replaced": rig.replace,
		"deleted": func(r rig, t *testing.T) {
			deletion := raftfsm.Delete{By: root{}.Token().Credential(), Filter: "a", AsOf: r.State().End()}
			must.Get(r.AsLeader().Delete(t.Context(), deletion))
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newKeepingRig(t)
			sub, resume := r.stuckSubscription(t, "a")
			r.Publish("", "a")

			var end uint64
			var caller sync.WaitGroup
			err := ErrBehind
			caller.Go(func() {
				for errors.Is(err, ErrBehind) {
					end, err = r.node.CatchUp(t.Context(), sub)
				}
			})
			r.Until("the call has found the end", func() bool { return sub.Target.Seq() > 0 })
			remove(r, t)
			resume()

			caller.Wait()
			must.OK(t, err)
			must.Equal(t, end, 4) // the removal; the call began at seq 3
		})
	}
}

// TestCatchUpFarBehind checks that a subscription gets no position while its unread messages can still be removed.
func TestCatchUpFarBehind(t *testing.T) {
	t.Parallel()
	r := newKeepingRig(t)
	replaced, _ := r.stuckSubscription(t, "a")
	kept, _ := r.stuckSubscription(t, "b")
	r.Publish("", "a", "b")

	if _, err := r.node.CatchUp(t.Context(), replaced); !errors.Is(err, ErrBehind) {
		t.Errorf("with KeepLast: got %v", err)
	}
	if _, err := r.node.CatchUp(t.Context(), kept); !errors.Is(err, ErrBehind) {
		t.Errorf("without KeepLast: got %v", err)
	}
}
