package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"chorale/client"
	"chorale/cmd/bench/laps"
)

// This file lists the recoveries that are measured at each length of the history. They depend on the stream's shape
// (-shape). A part is a set of topics with its filters, and a key is an account or a symbol.

// The names of the recoveries that the code refers to.
const (
	missingName     = "no such subtree"
	quietName       = "one quiet topic"
	latestName      = "latest of 1 %"
	tinyName        = "crowd, 0.001 % each"
	mixedName       = "crowd, all sizes"
	recentCrowdName = "crowd, from a time"
	recentName      = "everything, from a time"
)

const (
	// tinyShare is the part of the messages that each client of a crowd reads, if the stream has no keys.
	tinyShare = 0.00001
	// positions is the number of readers that divide the history among them.
	positions = 32
)

func subtreeName(share float64) string { return fmt.Sprintf("subtree of %g %%", 100*share) }

// task is a recovery that is yet to be measured. It has a client for each reader, or for each member of a group.
type task struct {
	name           string
	readers        []reader
	members, slots int
}

// reader is a subscription, and the check for its messages.
type reader struct {
	client.SubscribeOptions
	check *laps.Check
}

func newReader(from client.Start, check *laps.Check) reader {
	return reader{client.SubscribeOptions{Filters: check.Filters(), From: from, Until: client.AtTip()}, check}
}

// reading returns a task in which each part has a reader that gets all its messages in h.
func reading(name string, from client.Start, h *laps.History, parts ...laps.Part) task {
	t := task{name: name}
	for _, p := range parts {
		t.readers = append(t.readers, newReader(from, h.First(p)))
	}
	return t
}

// readingAll returns a task with one reader of the messages (after, end]. It stops before the live messages.
func (b *bench) readingAll(name string, from client.Start, after, end uint64) task {
	r := newReader(from, b.stream.AllBetween(after, end))
	r.Until = client.AtSeq(end)
	return task{name: name, readers: []reader{r}}
}

// selected reports whether a recovery is measured. Those of all topics take long, so -only must ask for them.
func (b *bench) selected(name string) bool {
	if b.only != nil {
		return b.only.MatchString(name)
	}
	return !strings.HasPrefix(name, "everything") && !strings.HasPrefix(name, "group")
}

// tasks returns the selected recoveries for a history of the given length.
func (b *bench) tasks(ctx context.Context, end uint64) ([]task, error) {
	h := b.stream.History(end)
	all, crowd := b.tasksOfShape(h)
	if b.selected(recentName) || b.selected(recentCrowdName) {
		after, at, err := b.nextTime(ctx, end*9/10)
		if err != nil {
			return nil, fmt.Errorf("find the time of the last tenth: %w", err)
		}
		from, recent := client.FromTime(at), b.stream.Between(after, end)
		all = append(all, reading(recentCrowdName, from, recent, crowd...),
			b.readingAll(recentName, from, after, end))
	}

	all = append(all, b.readingAll("everything", client.First(), 0, end), b.atPositions(end))
	for _, slots := range []int{1, 16, 64, 256} {
		all = append(all, task{name: fmt.Sprintf("group of %d", slots), members: 1, slots: slots})
	}
	all = append(all, task{name: "group of 64, 8 members", members: 8, slots: 64})

	all = slices.DeleteFunc(all, func(t task) bool { return !b.selected(t.name) })
	if len(all) == 0 {
		return nil, fmt.Errorf("-only %q selects no recovery: -only . runs all of them, and shows their names", b.only)
	}
	return all, nil
}

// tasksOfShape returns the recoveries that depend on the shape of the stream, and the parts that a crowd reads.
func (b *bench) tasksOfShape(h *laps.History) (out []task, crowd []laps.Part) {
	add := func(name string, parts ...laps.Part) { out = append(out, reading(name, client.First(), h, parts...)) }
	one := func(name string, r reader) { out = append(out, task{name: name, readers: []reader{r}}) }

	switch keys := b.stream.Keys(); {
	case keys != nil:
		for _, key := range keys.Spread(b.clients) {
			crowd = append(crowd, keys.Part(key))
		}
		add("one "+keys.Noun, keys.Part(keys.Ordinary()))
		add("crowd, one each", crowd...)
		add("many "+keys.Noun+"s", keys.Part(keys.Spread(b.clients)...))
		add("alerts", keys.Alerts())
		if keys.Skewed {
			add("busiest "+keys.Noun, keys.Part(0))
		}
	case b.Shape == "article":
		crowd = b.stream.Singles().Parts()
		for _, p := range crowd {
			add(p.String(), p)
		}
	default:
		subtrees, quiet := b.subtrees(), b.stream.Topic(laps.Quiet)
		crowd = subtrees.Near(tinyShare, b.clients).Parts()
		add(missingName, b.stream.Subtree("nothing/here"))
		add(quietName, quiet)
		one("its last 1,000", newReader(client.Last(1000), h.Last(quiet, 1000)))
		for _, share := range []float64{tinyShare, 0.001, 0.01, 0.05} {
			add(subtreeName(share), subtrees.Near(share, 1).Parts()...)
		}
		one(latestName, newReader(client.Latest(), h.Latest(subtrees.Near(0.01, 1)[0].Part)))
		add(tinyName, crowd...)
		add(mixedName, subtrees.Disjoint(b.clients).Parts()...)
	}
	return out, crowd
}

// atPositions returns a task for readers of all topics. Each one stops where the next one has started.
func (b *bench) atPositions(end uint64) task {
	t := task{name: fmt.Sprintf("everything, %d positions", positions)}
	n := min(positions, end)
	for i := range n {
		after, until := end*i/n, end*(i+1)/n
		r := newReader(client.AfterSeq(after), b.stream.AllBetween(after, until))
		r.Until = client.AtSeq(until)
		t.readers = append(t.readers, r)
	}
	return t
}

// nextTime finds the first place after seq at which the time of the messages changes. A reader that starts at the
// returned time must get exactly the messages after the returned seq. Messages of one Raft entry share their time, so a
// start by time can't fall between them.
func (b *bench) nextTime(ctx context.Context, seq uint64) (after uint64, at time.Time, err error) {
	o := client.SubscribeOptions{Filters: []string{"**"}, From: client.AfterSeq(seq), Until: client.AtTip()}
	s, err := b.node.client.Subscribe(ctx, o)
	if err != nil {
		return 0, at, err
	}
	defer s.Close()

	for m, err := range s.Messages(ctx) {
		if err != nil || (after > 0 && !m.Time.Before(at)) {
			return after, at, err
		}
		after, at = m.Seq, m.Time.Truncate(time.Microsecond).Add(time.Microsecond)
	}
	return after, at, nil
}
