// Package mirror copies subtrees from one Chorale cluster into another, in order and exactly once.
//
//	err := mirror.Create(ctx, source, target, "mirrors/orders", mirror.Config{Filters: []string{"orders/**"}}) // once
//
//	m, err := mirror.Open(ctx, source, target, "mirrors/orders", mirror.Options{})
//	err = m.Run(ctx)
//
// A mirror is an ordinary client of both clusters. Its name is a topic of the target, which holds its checkpoints. It
// publishes the copies and the next checkpoint atomically, on the condition that the topic still ends with the previous
// checkpoint. So the last checkpoint always says exactly what was copied. No retention policy deletes it.
//
// Most errors are those of package client. docs/how-to/mirrors.md is the guide.
//
// Experimental: this package is less proven, and more likely to change.
package mirror

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"chorale/client"
	"chorale/client/respell"
	"chorale/internal/message"

	"golang.org/x/sync/errgroup"
)

// takeOverAttempts is how often Open tries to store its checkpoint while other instances are starting, too.
const takeOverAttempts = 10

// The error of a mirror also wraps one of these, if it comes from a cluster.
var (
	ErrInSource = errors.New("source")
	ErrInTarget = errors.New("target")
)

var (
	// ErrExists means that Create has found a message in the mirror's topic.
	ErrExists = errors.New("the name is in use")
	// ErrNoCheckpoint means that the mirror's topic doesn't end with a checkpoint. The mirror can't know what it has
	// copied, so it refuses to run.
	ErrNoCheckpoint = errors.New("no checkpoint")
	// ErrTakenOver means that another client has published to the mirror's topic, usually a newer instance.
	ErrTakenOver = errors.New("another instance has taken over")
	// ErrTooLarge ends a mirror at messages that may be one atomic batch, and don't fit into one commit. A commit has at
	// most 65,535 copies and 16 MiB, including the headers that the mirror and the target add. See Options.AllowSplit.
	ErrTooLarge = errors.New("too large for one commit")
	// ErrInvalidCopy ends a mirror at a message whose copy no cluster would accept, for example because the prefix makes
	// its name too long. See Options.AllowOmit.
	ErrInvalidCopy = errors.New("a message can't be copied")
)

func inSource(err error) error { return fmt.Errorf("%w: %w", ErrInSource, err) }

func inTarget(err error) error { return fmt.Errorf("%w: %w", ErrInTarget, err) }

// Options say how an instance of a mirror runs.
type Options struct {
	// UntilTip ends the mirror once it has copied all messages that the source acknowledged before Open.
	UntilTip bool
	// AllowSplit divides an atomic batch that doesn't fit into one commit, instead of ending with ErrTooLarge.
	// AllowOmit leaves out a message instead of ending with ErrInvalidCopy. OnWarning reports both.
	AllowSplit, AllowOmit bool
	// Compress is as for client.SubscribeOptions. It applies to the connection to the source.
	Compress bool

	// OnExpired, if set, lets the mirror continue if messages have expired before they were copied. OnReplaced
	// reports messages that newer ones have replaced, which never stop a mirror. See client.SubscribeOptions for both.
	OnExpired, OnReplaced func(client.Gap)
	// OnSourceWait and OnTargetWait are called when the mirror waits for the nodes or a quota of that cluster, and when it
	// continues. See client.Wait.
	OnSourceWait, OnTargetWait func(client.Wait)
	// OnWarning is called if the mirror continues although the target differs from the source. The call comes before the
	// checkpoint passes that seq, so a crash can repeat a warning, but never loses one. The default logs it with slog.
	OnWarning func(Warning)
}

// Warning says in what way a target differs from its source. It never has the name of a topic, which may be
// erased later.
type Warning struct {
	Kind WarningKind
	Seq  uint64 // of the message or the deletion in the source
	Text string // what has happened, and what to do
}

// WarningKind classifies a Warning.
type WarningKind string

// These are all kinds.
const (
	Omitted WarningKind = "omitted" // the copy of a message would be invalid in any cluster
	Split   WarningKind = "split"   // an atomic batch may have been divided
	Deleted WarningKind = "deleted" // the source has deleted or erased topics, and the target keeps their copies

	Respelled WarningKind = "respelled" // the copies of a topic get its name in Unicode's composed form (NFC)
)

// Mirror is an instance of a mirror. It copies the matching messages of a source into a target: each once, in the same
// order, and without dividing an atomic batch. It keeps working when nodes of either cluster fail. It never deletes
// anything in the target.
//
// A copy has a new seq and a new time, and one more header; see client.Delivery.Origin. Safe for concurrent use.
type Mirror struct {
	reader *reader
	writer *writer
}

// Open takes over a mirror that Create has made. Earlier instances store nothing more, and end with ErrTakenOver when
// they try. Call Run to begin copying. ctx limits only Open.
//
// The errors are those of Client.Subscribe, ErrNoCheckpoint, and ErrRefused if other instances keep taking over.
// ErrOtherCluster and ErrOutOfRange mean that the source was replaced, or has lost messages that were copied. In all
// these cases, a running instance isn't disturbed.
func Open(ctx context.Context, source, target *client.Client, name string, o Options) (*Mirror, error) {
	if o.OnWarning == nil {
		o.OnWarning = func(w Warning) { slog.Warn(w.Text, "mirror", name) }
	}

	// An attempt fails if a commit of an earlier instance arrives in the middle of it.
	for range takeOverAttempts {
		m, err := takeOver(ctx, source, target, name, o)
		if !errors.Is(err, ErrTakenOver) {
			return m, err
		}
	}
	return nil, fmt.Errorf("%w: other instances of the mirror %s keep taking over: stop them", client.ErrRefused, name)
}

// takeOver reads the checkpoint, and stores it again. That fails the conditions of all earlier instances.
func takeOver(ctx context.Context, source, target *client.Client, name string, o Options) (_ *Mirror, err error) {
	checkpoints, err := openCheckpoints(target, name, o.OnTargetWait)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			checkpoints.close(ctx)
		}
	}()

	last, err := checkpoints.last(ctx)
	if err != nil {
		return nil, inTarget(err)
	}
	start, err := decodeCheckpoint(name, last)
	if err != nil {
		return nil, inTarget(err)
	}
	if id := message.OriginID(last.Cluster); !slices.Contains(start.Targets, id) {
		start.Targets = append(start.Targets, id)
	}

	// Subscribe first, so that an instance with the wrong source fences nobody.
	r, err := openReader(ctx, source, name, start, o)
	if err != nil {
		return nil, inSource(err)
	}
	defer func() {
		if err != nil {
			r.sub.Close()
		}
	}()

	w := &writer{checkpoints: checkpoints, stored: start, storedAt: last.Seq()}
	err = w.commit(ctx, chunk{position: start.Position})
	if errors.Is(err, ErrTakenOver) && last.Kept.Seq > 0 { // a busy instance would win each attempt
		err = cmp.Or(checkpoints.fence(ctx), err)
	}
	if err != nil {
		return nil, inTarget(err)
	}

	// The new checkpoint shows whether the target adds the publisher to each message.
	own, err := checkpoints.last(ctx)
	if err != nil {
		return nil, inTarget(err)
	}
	r.reserveCapacityFor(len(own.Kept.Payload), own.Message.Publisher())
	r.names = respell.Names{Target: target, Options: client.PublisherOptions{GiveUpAfter: forever, OnWait: o.OnTargetWait}}
	return &Mirror{reader: r, writer: w}, nil
}

// Run copies until ctx ends, and then returns the context's error. With UntilTip, it returns nil at the end. Call it
// only once. However it ends, the next instance continues after the last message that was stored.
//
// These errors need a decision by an operator:
//
//   - ErrTakenOver, ErrNoCheckpoint: another instance runs, or the mirror's topic was deleted.
//   - ErrOtherCluster, ErrOutOfRange: a cluster was replaced, or the source has lost messages that were copied.
//   - ErrExpired: messages have expired in the source before they were copied.
//   - ErrTooLarge, ErrInvalidCopy: see Options.AllowSplit.
//   - ErrDenied, ErrRefused, ErrInvalid: the mirror lacks a right, or a copy exceeds a limit of the target.
//
// Unless the target has failed, Run first stores the complete atomic batches before the error.
func (m *Mirror) Run(ctx context.Context) error {
	defer m.reader.sub.Close()
	defer m.writer.checkpoints.close(ctx)

	start := m.writer.status().Position
	chunks, commits := make(chan chunk), make(chan chunk)
	stages, running := errgroup.WithContext(ctx)

	var readErr error // it doesn't stop the other stages, which store what was read before
	stages.Go(func() error {
		defer close(chunks)
		defer m.reader.names.Close(running)
		readErr = m.reader.run(running, chunks)
		return nil
	})
	stages.Go(func() error {
		defer close(commits)
		return gather(running, start, chunks, commits)
	})
	stages.Go(func() error { return m.writer.run(running, commits) })

	err := stages.Wait()
	if err == nil {
		err = readErr
	}
	if err != nil && ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

// Status is the progress of an instance.
type Status struct {
	// Position is how far the source is copied, as the target has confirmed it.
	Position client.Position
	// SourceSeq is the newest seq of the source that the instance has heard of.
	SourceSeq uint64
	// Messages counts the copies that this instance has stored, and Bytes their payloads.
	Messages, Bytes uint64
	// Skipped counts the matching messages that it has left out on purpose, such as those that come from the target.
	Skipped uint64
	// Omitted and Deletions count its warnings of the kinds Omitted and Deleted.
	Omitted, Deletions uint64
	// Oldest is the source's time of the oldest message that was read, but isn't stored yet. It is zero if there is
	// none. So it says nothing about a source that can't be reached.
	Oldest time.Time
}

// Status returns the progress.
func (m *Mirror) Status() Status {
	s, r := m.writer.status(), m.reader
	s.SourceSeq = max(r.sub.TipSeq(), s.Position.Seq())
	s.Skipped = r.skipped.Load()
	s.Omitted = r.omitted.Load()
	s.Deletions = r.deletions.Load()

	if pending := r.pendingTime.Load(); pending != nil && s.Oldest.IsZero() {
		s.Oldest = *pending
	}
	return s
}
