package sim

import (
	"context"
	"errors"
	"iter"
	"math/rand/v2"
	"time"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/history"
	"chorale/jepsen/history/record"
)

// pastReader reads the past with default options: ranges in both directions, states, and differences between states.
// It records each read as a history.Look, which check.Looks compares with the stream. Use it from one goroutine.
//
// A state is the values of the topics at a seq. Retention and deletions go on meanwhile, so a gap is no finding here.
// The checker decides whether a removal before the read's horizon explains it.
type pastReader struct {
	c      *cluster
	rng    *rand.Rand
	client *client.Client
}

func (c *cluster) pastReader() *pastReader {
	rng := c.rng("traveller", int(c.number)) // another label would change the history of each seed
	return &pastReader{c: c, rng: rng, client: c.dial(rng)}
}

// run looks at the past until ctx ends.
func (t *pastReader) run(ctx context.Context) {
	defer t.client.Close()
	for wait.Sleep(ctx, upTo(t.rng, 600*time.Millisecond)) {
		t.look(ctx, t.c.acknowledged())
	}
}

// look makes one read of the stream before a seq, and records it unless ctx ends first.
func (t *pastReader) look(ctx context.Context, end uint64) {
	before := func(seq uint64) uint64 { return seq - t.rng.Uint64N(min(seq, pick(t.rng, 20, 200, seq))+1) }
	l := history.Look{Filters: pick(t.rng, filterSets...), Until: before(end), Search: pick(t.rng, searches...)}
	l.Since = before(l.Until)

	err := pick(t.rng, t.forward, t.backward, t.state, t.diff, t.get, t.load)(ctx, &l)
	l.Stopped, l.Horizon = record.Gap(err), t.c.horizon()
	switch {
	case err == nil || l.Stopped != nil:
		t.c.rec.Look(l)
	case ctx.Err() == nil && !errors.Is(err, client.ErrUnavailable):
		t.c.found("bad-read", "the %s of %q in (%d, %d]: %v", l.Kind, l.Filters, l.Since, l.Until, err)
	}
}

func onReplaced(l *history.Look) func(client.Gap) {
	return func(e client.Gap) { l.Replaced = append(l.Replaced, record.Expired(e)) }
}

func (t *pastReader) forward(ctx context.Context, l *history.Look) error {
	l.Kind = history.Forward
	return t.subscribe(ctx, l, client.AfterSeq(l.Since))
}

func (t *pastReader) state(ctx context.Context, l *history.Look) error {
	l.Kind, l.Since = history.Values, 0
	return t.subscribe(ctx, l, client.Latest())
}

func (t *pastReader) subscribe(ctx context.Context, l *history.Look, from client.Start) error {
	sub, err := t.client.Subscribe(ctx, client.SubscribeOptions{
		Filters: l.Filters, From: from, Until: client.AtSeq(l.Until), Where: where(l.Search), OnReplaced: onReplaced(l),
	})
	if err != nil {
		return err
	}
	defer sub.Close()
	return collect(l, sub.Messages(ctx))
}

func (t *pastReader) backward(ctx context.Context, l *history.Look) error {
	l.Kind = history.Backward
	return collect(l, t.client.Backward(ctx, client.BackwardOptions{
		Filters: l.Filters, From: client.AfterSeq(l.Since), Until: client.AtSeq(l.Until), Where: where(l.Search),
		OnReplaced: onReplaced(l),
	}))
}

func collect(l *history.Look, messages iter.Seq2[client.Delivery, error]) error {
	for d, err := range messages {
		if err != nil {
			return err
		}
		l.Messages = append(l.Messages, record.Message(d))
	}
	return nil
}

func (t *pastReader) diff(ctx context.Context, l *history.Look) error {
	l.Kind = history.Values
	for change, err := range t.client.Diff(ctx, client.DiffOptions{
		Filters: l.Filters, Since: client.AtSeq(l.Since), Until: client.AtSeq(l.Until), Where: where(l.Search),
		OnReplaced: onReplaced(l),
	}) {
		if err != nil {
			return err
		}
		l.Messages = append(l.Messages, record.Message(change.Delivery))
	}
	return nil
}

func (t *pastReader) get(ctx context.Context, l *history.Look) error {
	l.Kind = history.Values
	l.Filters = []string{topic(t.rng)}
	l.Since = 0
	l.Search = ""

	d, err := t.client.Get(ctx, l.Filters[0], client.GetOptions{At: client.AtSeq(l.Until)})
	switch gap := record.Gap(err); {
	case err == nil:
		l.Messages = append(l.Messages, record.Message(d))
	case gap != nil && gap.Replaced:
		l.Replaced = append(l.Replaced, *gap)
	case !errors.Is(err, client.ErrNoMessage):
		return err
	}
	return nil
}

// load records a Load as a forward read. It begins with the oldest message that the topic keeps, and must include all
// that were acknowledged before the call.
func (t *pastReader) load(ctx context.Context, l *history.Look) error {
	l.Kind = history.Forward
	l.Filters = []string{topic(t.rng)}
	l.Search = ""

	acknowledged := t.c.acknowledged()
	e, err := t.client.Load(ctx, l.Filters[0], client.LoadOptions{AllowGaps: true})

	l.Until = max(acknowledged, e.Version)
	l.Since = l.Until
	for _, d := range e.Messages {
		l.Since = min(l.Since, d.Seq-1)
		l.Messages = append(l.Messages, record.Message(d))
	}
	return err
}
