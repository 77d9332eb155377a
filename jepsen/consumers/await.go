package consumers

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/check/model"
	"chorale/jepsen/history"
)

// At the end of a run, the checker must know up to which seq every input needs an output (Work.Done). So Await
// publishes one last input for each slot, a probe. A slot that has passed its probe has passed all earlier inputs.

// Probes is the filter for the inputs that Await publishes. It must be among the inputs of the group.
const Probes = history.WorkRoot + "*/probe"

const pollEvery = 100 * time.Millisecond

// Await waits until the consumers have caught up: every slot is owned by one of the running members, and has passed a
// new input. Await then records how far they are. Call it when all other inputs are stored. If ctx ends first, the
// error wraps ctx.Err().
func Await(ctx context.Context, c *client.Client, r *history.Recorder, w history.Work, running []string) error {
	a := &awaiter{client: c, work: w, running: running}

	var last error
	err := wait.Retry(ctx, pollEvery, func() error {
		err := a.groupDone(ctx)
		if last == nil || ctx.Err() == nil { // otherwise err may only say that ctx has ended
			last = err
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("%v: %w", last, ctx.Err())
	}

	r.Work(a.work)
	return nil
}

// awaiter is the state of one call of Await.
type awaiter struct {
	client  *client.Client
	work    history.Work
	running []string
	probed  int // for how many slots the probes were made; the first one has the seq work.Done
}

// probes returns an input for each slot.
func (a *awaiter) probes(slots int) []client.Message {
	messages := make([]client.Message, slots)
	for i, left := 0, slots; left > 0; i++ {
		topic := fmt.Sprintf("%s%d/probe", history.WorkRoot, i)
		if m := &messages[model.Slot(model.Key(topic, a.work.KeyLevels), slots)]; m.Topic == "" {
			m.Topic = topic
			left--
		}
	}
	return messages
}

// publish returns the seq of the first message.
func (a *awaiter) publish(ctx context.Context, messages ...client.Message) (uint64, error) {
	p, err := a.client.Publisher(client.PublisherOptions{})
	if err != nil {
		return 0, err
	}
	ack, err := p.PublishAtomic(ctx, messages...).Wait(ctx)
	if err := cmp.Or(err, p.Close(ctx)); err != nil {
		return 0, fmt.Errorf("publish the last inputs: %w", err)
	}
	return ack.Seq, nil
}

// groupDone returns why the group hasn't caught up, or nil. It publishes new probes if the number of slots has changed.
func (a *awaiter) groupDone(ctx context.Context) error {
	g, err := a.client.Group(ctx, Group, client.DescribeOptions{})
	if err == nil && a.probed != len(g.Slots) {
		a.work.Done, err = a.publish(ctx, a.probes(len(g.Slots))...)
	}
	if err != nil {
		return err
	}
	a.probed = len(g.Slots)
	// The next version of the consumers' program adds filters. If the group has them, Done covers their inputs too.
	a.work.Upgraded = len(g.Filters) > len(a.work.Inputs)

	names := map[string]string{} // by ID
	for _, m := range g.Members {
		names[m.ID] = m.Name
	}
	for i, s := range g.Slots {
		switch probe := a.work.Done + uint64(i); {
		case !slices.Contains(a.running, names[s.Owner]):
			return fmt.Errorf("no running member owns slot %d; its owner is %q among %v", i, s.Owner, names)
		case s.Position.Seq() < probe:
			return fmt.Errorf("slot %d of %s is at seq %d of %d, with the failure %+v",
				i, names[s.Owner], s.Position.Seq(), probe, s.Failure)
		}
	}
	return nil
}
