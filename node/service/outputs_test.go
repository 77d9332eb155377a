package service

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/verify"
	"chorale/node/groups"
	"chorale/node/replica/registers"
	"chorale/raftfsm"
)

// TestInputAfterThePositionIsRefused commits the results of a message that the slot's next owner would handle again.
func TestInputAfterThePositionIsRefused(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish("", "in/1")
	r.Publish("", "in/2")
	lease, inputs := r.leased(r.root, &api.GroupConfig{Name: "g", Filters: []string{"in/*"}})
	first := inputs[0]

	for name, m := range map[string]*api.Message{
		"output":      {Topic: "out", InputTopic: "in/2", InputSeq: first.Seq + 1},
		"dead letter": {Topic: "in/2", InputSeq: first.Seq + 1, Failure: "no"},
	} {
		_, err := Commit.Do(t.Context(), r.root, &api.CommitRequest{
			Group: "g", Lease: lease.Lease, Position: first.Position, AfterSeq: &lease.Seq, DeadLetter: "dead",
			Messages: []*api.Message{m},
		})
		if err == nil || kindOf(err) != Invalid {
			t.Errorf("%s: got %v, want a refusal", name, err)
		}
	}
}

// TestErasureOvertakesACommit erases after the node has checked the outputs, and before it stores them.
func TestErasureOvertakesACommit(t *testing.T) {
	t.Parallel()
	r, ctx := newRig(t, true), t.Context()
	r.Publish("", "in/42")
	lease, inputs := r.leased(r.root, &api.GroupConfig{Name: "g", Filters: []string{"in/*"}})
	in := inputs[0]
	outputs := must.Get(r.root.readOutputs(ctx, &api.CommitRequest{Messages: []*api.Message{
		{Topic: "named/42", InputTopic: in.Topic, InputSeq: in.Seq}, {Topic: "unnamed/42"}, {Topic: "total"},
	}}))
	outputs.Through = in.Seq
	erased := false
	write := func(ctx context.Context, entries []message.Entry) (raftfsm.Outcome, error) {
		if !erased {
			must.Get(Delete.Do(ctx, r.root, &api.DeleteRequest{Filter: "*/42", Erase: true}))
			erased = true
		}
		return r.root.writeAtomic(ctx, entries)
	}
	state := r.root.replica.State()
	must.Get(r.root.groups.Commit(ctx, write, r.root.mayRead, groups.Commit{
		Group: "g", Lease: lease.Lease, Position: new(must.Get(verify.ParsePosition(in.Position))), After: &lease.Seq,
		Messages: outputs.Entries, Sift: outputs.Sift,
	}))
	for name, want := range map[string]bool{"named/42": false, "unnamed/42": false, "total": true} {
		if stored := state.LastSeqOf(name) != 0; stored != want {
			t.Errorf("%s is stored: %v", name, stored)
		}
	}
}

// TestDeletionOvertakesADeadLetter deletes an input after the node has checked its dead letter, and before it stores
// the letter. The letter's own topic doesn't exist yet, so a plain deletion leaves no tombstone for that topic.
func TestDeletionOvertakesADeadLetter(t *testing.T) {
	t.Parallel()
	for _, erase := range []bool{false, true} {
		r, ctx := newRig(t, true), t.Context()
		r.Publish("", "in/42")
		lease, inputs := r.leased(r.root, &api.GroupConfig{Name: "g", Filters: []string{"in/*"}})
		in := inputs[0]
		outputs := must.Get(r.root.readOutputs(ctx, &api.CommitRequest{
			Group: "g", Lease: lease.Lease, DeadLetter: "dead",
			Messages: []*api.Message{{Topic: in.Topic, InputSeq: in.Seq, Failure: "no"}},
		}))
		outputs.Through = in.Seq

		deleteInput := sync.OnceFunc(func() { r.remove(in.Topic, erase) })
		write := func(ctx context.Context, entries []message.Entry) (raftfsm.Outcome, error) {
			deleteInput()
			return r.root.writeAtomic(ctx, entries)
		}
		committed := must.Get(r.root.groups.Commit(ctx, write, r.root.mayRead, groups.Commit{
			Group: "g", Lease: lease.Lease, Position: new(must.Get(verify.ParsePosition(in.Position))), After: &lease.Seq,
			Messages: outputs.Entries, Sift: outputs.Sift,
		}))

		if committed.Seq != in.Seq {
			t.Errorf("erase %v: the slot is at %d, want %d", erase, committed.Seq, in.Seq)
		}
		if r.State().LastSeqOf(message.Letters("dead")+"/in/42") != 0 {
			t.Errorf("erase %v: the dead letter has outlasted its input", erase)
		}
	}
}

// An erasure of a dead-letter topic makes the cluster forget that topic. A late retry of the request erases nothing, so
// the cluster must go on to remember the topic for the letters that it has got since.
func TestRepeatedErasureForgetsNoDeadLetterTopic(t *testing.T) {
	t.Parallel()
	r, ctx := newRig(t, true), t.Context()
	r.Publish("", "in/42")
	request := &api.DeleteRequest{
		Filter: "dead/**", Erase: true, Forgotten: true, UnlessDeletedSince: new(r.State().End()),
	}
	must.Get(Delete.Do(ctx, r.root, request))

	// This is what a group leaves behind if it stores a letter, and is then deleted.
	letter := message.Letters("dead") + "/in/42"
	root := message.Write{Key: registers.DeadRoots + "dead", Value: []byte(`{"root":"dead","filters":["in/*"]}`)}
	must.Get(r.root.writeAtomic(ctx, []message.Entry{{Topic: letter}, root.Entry()}))

	must.Get(Delete.Do(ctx, r.root, request))
	r.remove("in/42", true)
	if r.State().LastSeqOf(letter) != 0 {
		t.Error("the dead letter has outlasted the erasure of its input")
	}
}

// TestFirstDeadLetterOvertakesAnErasure stores the first letter of a dead-letter topic after the leader has looked for
// such topics, and before it erases.
func TestFirstDeadLetterOvertakesAnErasure(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, ctx := newRig(t, true), t.Context()
		r.Publish("", "in/42")
		letter := message.Letters("dead") + "/in/42"
		root := message.Write{Key: registers.DeadRoots + "dead", Value: []byte(`{"root":"dead","filters":["in/*"]}`)}

		// Both requests queue for the log, so the erasure can't see the letter yet.
		resume := make(chan struct{})
		r.BeforeWrite.Store(new(func() { <-resume }))
		var requests sync.WaitGroup
		requests.Go(func() { must.Get(r.root.writeAtomic(ctx, []message.Entry{{Topic: letter}, root.Entry()})) })
		synctest.Wait()
		requests.Go(func() { must.Get(r.root.delete(ctx, &api.DeleteRequest{Filter: "in/42", Erase: true})) })
		synctest.Wait()
		close(resume)
		requests.Wait()

		for _, name := range []string{"in/42", letter} {
			if r.State().LastSeqOf(name) != 0 {
				t.Errorf("%s has outlasted the erasure", name)
			}
		}
	})
}

// TestInexactTombstoneDropsNothing uses two names with the same mask.
func TestInexactTombstoneDropsNothing(t *testing.T) {
	if testing.Short() {
		t.Skip("it takes seconds until an erasure loses its name")
	}
	t.Parallel()
	r, ctx := newRig(t, true), t.Context()
	r.Publish("", "in/plumless", "in/buckeroo")
	config := &api.GroupConfig{Name: "g", Filters: []string{"in/*"}}
	stream := open(r, JoinGroup, r.root, &api.JoinGroupRequest{Group: config, Deliver: true})
	copyInputs := func() *api.CommitRequest {
		var d *api.SlotMessages
		for d == nil {
			d = must.Get(stream.Recv()).Delivered
		}
		q := &api.CommitRequest{Group: "g", Lease: d.Lease, AfterSeq: new(uint64)}
		for _, in := range d.Read.Messages {
			q.Position, q.Messages = in.Position, append(q.Messages, &api.Message{Topic: "out" + in.Topic[2:]})
		}
		return q
	}
	late := copyInputs()
	erased := r.remove("*/plumless", true)
	r.awaitErasure(erased.Erasure, "DONE")
	r.awaitSettled(erased.Seq)
	if s := r.State(); !s.SurelyDeleted("in/plumless", erased.Seq-2) || s.SurelyDeleted("in/buckeroo", erased.Seq-1) {
		t.Error("the table of topics doesn't tell the inputs apart")
	}
	if _, err := Commit.Do(ctx, r.root, late); kindOf(err) != Refused {
		t.Fatalf("a commit with an erased input: got %v", err)
	}
	must.Get(Commit.Do(ctx, r.root, copyInputs()))
	if back, kept := r.State().LastSeqOf("out/plumless"), r.State().LastSeqOf("out/buckeroo"); back != 0 || kept == 0 {
		t.Errorf("the erased output has seq %d, and the innocent one %d", back, kept)
	}
}

// TestDateIsNoLetter: a caller who drops the letters "through 20270102" doesn't mean all of them.
func TestDateIsNoLetter(t *testing.T) {
	t.Parallel()
	r, ctx := newRig(t, true), t.Context()
	r.Publish("", "in/42")
	lease, inputs := r.leased(r.root, &api.GroupConfig{Name: "g", Filters: []string{"in/*"}})
	must.Get(Commit.Do(ctx, r.root, &api.CommitRequest{
		Group: "g", Lease: lease.Lease, Position: inputs[0].Position, AfterSeq: &lease.Seq, DeadLetter: "dead",
		Messages: []*api.Message{{Topic: "in/42", InputSeq: inputs[0].Seq, Failure: "no"}},
	}))

	q := &api.DeadLettersRequest{Group: "g", Through: 20270102}
	_, dropErr := DropDeadLetters.Do(ctx, r.root, q)
	_, retryErr := RetryDeadLetters.Do(ctx, r.root, q)
	if kindOf(dropErr) != Invalid || kindOf(retryErr) != Invalid {
		t.Errorf("drop: got %v; retry: got %v", dropErr, retryErr)
	}

	waiting := must.Get(ListDeadLetters.Do(ctx, r.root, &api.ListDeadLettersRequest{Group: "g"})).Letters
	if len(waiting) != 1 {
		t.Fatalf("got the letters %v, want one", waiting)
	}
	must.Get(DropDeadLetters.Do(ctx, r.root, &api.DeadLettersRequest{Group: "g", Through: waiting[0].Id}))
}

func TestRightsToDeadLetters(t *testing.T) {
	t.Parallel()
	r, ctx := newRig(t, true), t.Context()
	r.Publish("", "in/42")
	worker := r.token(r.root, "worker", &api.Rights{Publish: []string{"w/**"}, Subscribe: []string{"in/*"}})
	lease, inputs := r.leased(worker, &api.GroupConfig{Name: "w/g", Filters: []string{"in/*"}})
	giveUp := func(root, name string) error {
		_, err := Commit.Do(ctx, worker, &api.CommitRequest{
			Group: "w/g", Lease: lease.Lease, Position: inputs[0].Position, AfterSeq: &lease.Seq, DeadLetter: root,
			Messages: []*api.Message{{Topic: name, InputSeq: inputs[0].Seq, Failure: "no"}},
		})
		return err
	}
	if root, name := giveUp("other", "in/42"), giveUp("w/dead", "x"); kindOf(root) != Denied || kindOf(name) != Invalid {
		t.Errorf("another tenant's root: %v; a topic that the group doesn't read: %v", root, name)
	}
	must.Get(0, giveUp("w/dead", "in/42"))
	list := &api.ListDeadLettersRequest{Group: "w/g"}
	if _, err := ListDeadLetters.Do(ctx, r.token(r.root, "w", adminOf("w/g")), list); kindOf(err) != Denied {
		t.Errorf("without the right to the inputs: got %v", err)
	}
	before := must.Get(ListDeadLetters.Do(ctx, worker, list))
	for _, filter := range []string{"in/42", "w/dead/**"} {
		p := must.Get(PreviewDeletion.Do(ctx, r.root, &api.PreviewDeletionRequest{Filter: filter, Impacts: true}))
		if len(p.Impacts) != 1 {
			t.Errorf("deleting %s has the impacts %v", filter, p.Impacts)
		}
	}
	must.Get(Delete.Do(ctx, r.token(r.root, "owner", adminOf("in/**")), &api.DeleteRequest{Filter: "in/42"}))
	if after := must.Get(ListDeadLetters.Do(ctx, worker, list)); len(before.Letters) != 1 || len(after.Letters) != 0 {
		t.Errorf("got %v, and after the deletion %v", before, after)
	}
}
