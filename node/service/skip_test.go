package service

import (
	"context"
	"sync"
	"testing"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/node/groups"
	"chorale/raftfsm"
)

// blockedGroup returns a rig whose group w/g hasn't handled in/1 and in/2, and the lease and the inputs of its member.
func blockedGroup(t *testing.T) (*rig, *api.SlotEvent, []*api.Delivery) {
	r := newRig(t, true)
	r.Publish("", "in/1", "in/2")
	lease, inputs := r.leased(r.root, &api.GroupConfig{Name: "w/g", Filters: []string{"in/*"}})
	return r, lease, inputs
}

func TestSkipIntoDeadLetters(t *testing.T) {
	t.Parallel()
	r, lease, inputs := blockedGroup(t)
	ctx, in := t.Context(), inputs[0]
	must.Get(Commit.Do(ctx, r.root, &api.CommitRequest{
		Group: "w/g", Lease: lease.Lease, Failure: &api.Failure{Seq: in.Seq, Topic: in.Topic, Reason: "it hangs"},
	}))
	skip := func(call *Unary[api.SkipRequest, api.SkipResponse], by *Caller) (*api.SkipResponse, error) {
		return call.Do(ctx, by, &api.SkipRequest{Name: "w/g", Seq: in.Seq, DeadLetter: true})
	}
	refuses := func(why string, by *Caller, want Kind) {
		t.Helper()
		for _, call := range []*Unary[api.SkipRequest, api.SkipResponse]{PreviewSkip, SkipInGroup} {
			if _, err := skip(call, by); kindOf(err) != want {
				t.Errorf("%s %s: got %v", call.name, why, err)
			}
		}
	}

	refuses("without a dead-letter topic", r.root, Invalid)
	must.OK(t, r.root.useRoot(ctx, "w/g", "dead", []string{"in/*"}))
	worker := r.token(r.root, "worker", &api.Rights{Publish: []string{"w/**"}, Subscribe: []string{"in/*"}})
	refuses("without the right to that topic", worker, Denied)

	// A full quota refuses the letter, and with it the skip.
	must.Get(SetQuota.Do(ctx, r.root, &api.Quota{Subtree: "dead/**", Topics: 1}))
	r.Publish("", "dead/other")
	if _, err := skip(SkipInGroup, r.root); kindOf(err) != Refused {
		t.Errorf("at the topic limit: got %v", err)
	}
	must.Get(SetQuota.Do(ctx, r.root, &api.Quota{Subtree: "dead/**"}))

	preview, first := must.Get(skip(PreviewSkip, r.root)), must.Get(skip(SkipInGroup, r.root))
	again := must.Get(skip(SkipInGroup, r.root))
	if preview.DeadLetterTopic != "dead" || first.DeadLetterTopic != "dead" || first.Duplicate || !again.Duplicate {
		t.Errorf("got the preview %v, the result %v, and then %v", preview, first, again)
	}
	letters := must.Get(ListDeadLetters.Do(ctx, r.root, &api.ListDeadLettersRequest{Group: "w/g"})).Letters
	if len(letters) != 1 || letters[0].Reason != "it hangs" || letters[0].Input.Seq != in.Seq ||
		letters[0].Input.Topic != in.Topic || letters[0].Input.Text != in.Text+string(in.Payload) {
		t.Fatalf("the letters are %v, want one of %v", letters, in)
	}
	if g := must.Get(GetGroup.Do(ctx, r.root, &api.GetGroupRequest{Name: "w/g"})); g.DeadLetters.Waiting != 1 {
		t.Errorf("the group counts %v", g.DeadLetters)
	}
}

func TestDeletionOvertakesASkipIntoDeadLetters(t *testing.T) {
	t.Parallel()
	r, _, inputs := blockedGroup(t)
	ctx, in := t.Context(), inputs[0]
	must.OK(t, r.root.useRoot(ctx, "w/g", "dead", []string{"in/*"}))

	deleteInput := sync.OnceFunc(func() { r.remove(in.Topic, false) })
	write := func(ctx context.Context, entries []message.Entry) (raftfsm.Outcome, error) {
		deleteInput()
		return r.root.writeAtomic(ctx, entries)
	}
	find := func(g groups.Group, _ []groups.Slot) (o groups.Blocker, err error) {
		o = groups.Blocker{Skip: groups.Skip{Seq: in.Seq}, Slots: []int{0}}
		o.Letter, err = r.root.letterFor(ctx, g, o, "dead")
		return o, err
	}
	_, _, err := r.root.groups.Skip(ctx, write, "w/g", find)
	if err == nil || r.State().LastSeqOf(message.Letters("dead")+"/"+in.Topic) != 0 {
		t.Errorf("the dead letter has outlasted its input: %v", err)
	}
}

// A member can commit a position after the expired messages before it notices the gap, so only its report tells.
func TestReportedGapIsALoss(t *testing.T) {
	t.Parallel()
	r, lease, inputs := blockedGroup(t)
	must.Get(Commit.Do(t.Context(), r.root, &api.CommitRequest{
		Group: "w/g", Lease: lease.Lease, Failure: &api.Failure{Seq: inputs[0].Seq, Gap: true},
	}))
	g := must.Get(GetGroup.Do(t.Context(), r.root, &api.GetGroupRequest{Name: "w/g", Lag: true}))
	if g.State != api.Group_STUCK || g.Lag.Loss != api.Lag_CERTAIN {
		t.Errorf("the state is %v, and the lag %v", g.State, g.Lag)
	}
}
