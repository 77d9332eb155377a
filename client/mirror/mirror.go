// Package mirror copies subtrees from one Chorale cluster into another, exactly once.
//
//	m, err := mirror.Open(ctx, source, target, mirror.Options{Name: "eu/mirror", Filters: []string{"orders/**"}})
//	err = m.Run(ctx)
//
// Most errors are those of package client. docs/how-to/mirrors.md is the guide.
//
// Experimental: any minor version can change this package.
package mirror

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/message"
	"chorale/internal/plumbing"
	"chorale/internal/topic"
	"chorale/internal/wait"
)

// Options say what a mirror copies.
type Options struct {
	// Name identifies the mirror in the target, which stores its position. It has the form of a topic, such as
	// "eu/mirror". The target's token must be allowed to publish to this name.
	Name string
	// Filters selects the topics of the source, with their retained messages. The filters and the Prefix of an existing
	// mirror can't be changed.
	Filters []string
	// Prefix, if set, is one or more levels. With "eu", the topic orders/1 becomes eu/orders/1.
	Prefix string
	// From is where a new mirror starts in the source. It has no effect on an existing one.
	From client.Start
	// UntilTip ends the mirror once it has copied all messages that the source acknowledged before Open.
	UntilTip bool
	// LocalOnly skips the messages and deletions that other mirrors have brought into the source. Set it if several paths
	// lead from one cluster to another. Those that come from the target are skipped in any case, but see CopyBack.
	LocalOnly bool
	// CopyBack also copies the messages that come from the target, to bring back what was deleted there by mistake. It
	// needs UntilTip, because two such mirrors would copy without end. It implies KeepCopies.
	CopyBack bool
	// KeepCopies makes the mirror pass deletions and erasures without repeating them in the target. The status of each
	// erasure in the source then names the mirror.
	KeepCopies bool
	// NeverSplit ends the mirror with ErrTooLarge, instead of dividing an atomic group that doesn't fit into one commit.
	NeverSplit bool
	// Compress is as for client.SubscribeOptions. It applies to the connection to the source.
	Compress bool

	// OnExpired, if set, lets the mirror continue if messages have expired before they were copied. OnReplaced
	// reports messages that newer ones have replaced, which never stop a mirror. See client.SubscribeOptions for both.
	OnExpired, OnReplaced func(client.Gap)
	// OnSourceWait and OnTargetWait are called when the mirror waits for the nodes or a quota of that cluster, and when it
	// continues. See client.Wait.
	OnSourceWait, OnTargetWait func(client.Wait)
	// OnWarning is called if the mirror continues although the target differs from the source. It must be safe for
	// concurrent use. The default logs the warning with package slog.
	OnWarning func(Warning)
}

// Warning says in what way a target differs from its source. It never has the name of a topic, which may be
// erased later.
type Warning struct {
	Kind WarningKind
	Seq  uint64 // of the message or the deletion in the source, or 0
	Text string // what has happened, and what to do
}

// WarningKind classifies a Warning.
type WarningKind string

// These are all kinds.
const (
	Omitted WarningKind = "omitted" // the target can't take a message
	Split   WarningKind = "split"   // an atomic group may have been divided
	Kept    WarningKind = "kept"    // the mirror can't repeat a deletion
	Shared  WarningKind = "shared"  // its deletions also reach the copies from another source
)

func (o Options) warn(kind WarningKind, seq uint64, format string, args ...any) {
	w := Warning{Kind: kind, Seq: seq, Text: fmt.Sprintf(format, args...)}
	if o.OnWarning == nil {
		slog.Warn(w.Text, "mirror", o.Name)
		return
	}
	o.OnWarning(w)
}

// The error of a mirror also wraps one of these, if it comes from a cluster.
var (
	ErrInSource = errors.New("source")
	ErrInTarget = errors.New("target")
)

// ErrTooLarge ends a mirror at messages that may be one atomic group, and don't fit into one commit. A commit has at
// most 65,000 messages and 16 MiB, including the headers that the mirror and the target add. See
// Options.NeverSplit.
var ErrTooLarge = errors.New("too large for one commit")

// Mirror is an instance of a mirror. It copies the matching messages of a source into a target: each once, in the same
// order, and without dividing an atomic group. It keeps working when nodes of either cluster fail.
//
// It repeats the source's deletions and erasures in the target, if its token there administers the copies. It has a
// client.Hold in the source, so that erasures await it.
//
// A copy has a new seq and a new time, and one more header; see client.Delivery.Origin. Safe for concurrent use.
type Mirror struct {
	state  State
	reader *reader
	writer *writer
	holder *holder
	outbox *outbox
}

// Open creates a mirror in the target, or takes over an existing one. Earlier instances then end with
// ErrClaimLost, and store nothing more. Call Run to begin copying. ctx limits only Open.
//
// The errors are those of Client.Subscribe, and ErrRefused if the mirror has other filters or another prefix.
// ErrOtherCluster and ErrOutOfRange mean that the source was replaced, or has lost messages that were copied. In all
// these cases, a running instance isn't disturbed.
func Open(ctx context.Context, source, target *client.Client, o Options) (*Mirror, error) {
	filters, err := o.check()
	if err != nil {
		return nil, err
	}
	o.Filters, o.KeepCopies = filters, o.KeepCopies || o.CopyBack
	h := &holder{source: source, target: target, options: o, instance: rand.Text(), moved: wait.NewSignal()}
	conn := plumbing.Of(target)
	w := &writer{
		insist: conn.Insistent(o.OnTargetWait), stall: conn.StallAfter(), options: o, instance: h.instance, holder: h,
	}
	opened, err := o.open(ctx, source, w)
	if err != nil {
		return nil, err
	}
	state, err := newState(opened)
	if err != nil {
		return nil, inTarget(err)
	}
	if err := cmp.Or(o.warnOfSharing(ctx, target, opened), h.inherit(ctx, opened)); err != nil {
		return nil, err
	}
	hold, err := h.tell(ctx, opened) // before it reads anything that an erasure must reach
	if err != nil {
		return nil, err
	}
	if opened.Messages == 0 {
		if opened, err = w.beginAt(ctx, opened, hold.Since); err != nil {
			return nil, inTarget(err)
		}
	}
	if hold.Problem != "" {
		o.warn(Kept, 0, "%s", hold.Problem)
	}
	if hold.Lapsed > opened.Seq && !o.KeepCopies {
		o.warn(Kept, hold.Lapsed, "the source may have forgotten deletions up to seq %d, because too many awaited "+
			"this mirror, or its token was revoked: the target may keep their copies", hold.Lapsed)
	}
	w.outbox = newOutbox(state.Position)
	r := &reader{
		options: o, outbox: w.outbox, copier: o.copier(opened), recordsPublisher: opened.RecordsPublisher,
		began: opened.BeganSeq, awaitedAfter: max(hold.Since, hold.Passed), passed: state.Position.Seq(),
		firstTarget: opened.Hold[strings.LastIndex(opened.Hold, "@")+1:],
	}
	read := client.SubscribeOptions{
		From: client.Resume(state.Position), Name: "mirror " + o.Name, Hold: opened.Hold, Compress: o.Compress,
		OnWait: o.OnSourceWait, OnExpired: o.OnExpired, OnReplaced: o.OnReplaced, OnDeleted: r.noteDeletion,
	}
	if o.UntilTip {
		read.Until = client.AtTip()
	}
	r.sub, err = source.Subscribe(ctx, read)
	if err != nil {
		return nil, inSource(err)
	}
	return &Mirror{state: state, reader: r, writer: w, holder: h, outbox: w.outbox}, nil
}

// open makes the writer's instance the current one, after the source has accepted the mirror's position.
func (o Options) open(ctx context.Context, source *client.Client, w *writer) (*api.Mirror, error) {
	stored, err := w.ask(ctx, func(ctx context.Context, node api.MirrorsClient) (*api.Mirror, error) {
		return node.GetMirror(ctx, &api.GetMirrorRequest{Name: o.Name})
	})
	if err != nil && !errors.Is(err, client.ErrNoMirror) {
		return nil, inTarget(err)
	}
	start := o.From
	if stored != nil {
		if start, err = o.resume(stored); err != nil {
			return nil, err
		}
	}
	probe, err := source.Subscribe(ctx, client.SubscribeOptions{
		Filters: o.Filters, From: start, OnWait: o.OnSourceWait, OnExpired: o.OnExpired, OnLive: func() {},
	})
	if err != nil {
		return nil, inSource(err)
	}
	probe.Close()
	host, _ := os.Hostname()
	opened, err := w.ask(ctx, func(ctx context.Context, node api.MirrorsClient) (*api.Mirror, error) {
		return node.OpenMirror(ctx, &api.OpenMirrorRequest{
			Name: o.Name, Filters: o.Filters, Prefix: o.Prefix, Position: short(probe.Position()),
			BeganSeq: plumbing.Of(source).LiveSeq(probe), Instance: w.instance, Replaces: stored.GetInstance(),
			Owner: fmt.Sprintf("%.64s:%d", host, os.Getpid()),
		})
	})
	if err != nil {
		return nil, inTarget(err)
	}
	return opened, nil
}

// beginAt lets a new mirror begin with its first hold. Earlier erasures haven't awaited it, so their events may
// be inexact, and it would report that it keeps copies of them.
func (w *writer) beginAt(ctx context.Context, m *api.Mirror, seq uint64) (*api.Mirror, error) {
	return w.ask(ctx, func(ctx context.Context, node api.MirrorsClient) (*api.Mirror, error) {
		return node.OpenMirror(ctx, &api.OpenMirrorRequest{
			Name: m.Name, Filters: m.Filters, Prefix: m.Prefix, Position: m.Position,
			BeganSeq: seq, Instance: w.instance, Replaces: w.instance, Owner: m.Owner,
		})
	})
}

// short returns a text form of a position that stays small however many filters there are.
func short(p client.Position) string { return plumbing.Unpack(p).Short().String() }

// invalid is a client.ErrInvalid whose text needs no "invalid" prefix.
type invalid struct{ error }

// Unwrap returns the kind and the underlying error.
func (i invalid) Unwrap() []error { return []error{client.ErrInvalid, i.error} }

func inSource(err error) error { return fmt.Errorf("%w: %w", ErrInSource, err) }

func inTarget(err error) error { return fmt.Errorf("%w: %w", ErrInTarget, err) }

// check returns the filters and those of their retained messages, in canonical form.
func (o Options) check() ([]string, error) {
	if err := checkName(o.Name); err != nil {
		return nil, err
	}
	if err := topic.Validate(cmp.Or(o.Prefix, "none")); err != nil {
		return nil, invalid{fmt.Errorf("the prefix has the form of a topic, such as eu or sites/17: %w", err)}
	}
	if o.CopyBack && !o.UntilTip {
		return nil, invalid{errors.New("a mirror that copies back must end at the tip, or messages could circle forever")}
	}
	for _, f := range o.Filters {
		if copies := topic.Prefixed(o.Prefix, f); topic.Reserved(cmp.Or(o.Prefix, topic.Subject(f))) {
			return nil, invalid{fmt.Errorf("the names %s are reserved in the target: use a prefix such as eu", copies)}
		}
	}
	filters, err := topic.ParseFilters(topic.WithRetained(o.Filters)...)
	if err != nil {
		return nil, invalid{err}
	}
	return filters.Canonical(), nil
}

// resume returns where an existing mirror continues, if it agrees with the options.
func (o Options) resume(stored *api.Mirror) (client.Start, error) {
	if !slices.Equal(stored.Filters, o.Filters) || stored.Prefix != o.Prefix {
		return client.Start{}, fmt.Errorf("%w: the mirror %s exists with the filters %s and the prefix %q: "+
			"use these or another name, or delete the mirror first", client.ErrRefused, o.Name, stored.Filters, stored.Prefix)
	}
	state, err := newState(stored)
	return client.Resume(state.Position), err
}

func (o Options) copier(m *api.Mirror) *copier {
	return &copier{
		source: message.OriginID(m.Source), target: message.OriginID(m.Target), prefix: o.Prefix,
		localOnly: o.LocalOnly, copyBack: o.CopyBack,
	}
}

// State returns the mirror as this instance has found it.
func (m *Mirror) State() State { return m.state }

// Run copies until ctx ends, and then returns the context's error. With UntilTip, it returns nil at the end. Call it
// only once. However it ends, the next instance continues after the last message that was stored.
//
// These errors need a decision by an operator:
//
//   - ErrClaimLost: another instance has taken over. ErrNoMirror: the mirror was deleted.
//   - ErrOtherCluster, ErrOutOfRange: a cluster was replaced, or the source has lost messages that were copied.
//   - ErrExpired: messages have expired in the source before they were copied.
//   - ErrTooLarge: see Options.NeverSplit.
//
// The others are ErrDenied, ErrRefused, ErrInvalid, ErrClosed and *ViolationError. Unless the target has failed, Run
// first stores the complete groups before the error.
//
// Run doesn't wait for the target's erasures at the end. The next instance tells the source when they are done.
func (m *Mirror) Run(ctx context.Context) error {
	defer m.reader.sub.Close()
	reading, stop := context.WithCancel(ctx)
	defer stop()
	var tasks sync.WaitGroup
	var writeErr, holdErr error
	tasks.Go(func() {
		defer stop()
		writeErr = m.writer.run(reading)
	})
	tasks.Go(func() {
		defer stop()
		holdErr = m.holder.run(reading)
	})
	err := m.reader.run(reading)
	m.outbox.close()
	tasks.Wait()
	switch {
	case writeErr != nil:
		return cmp.Or(ctx.Err(), holdErr, inTarget(writeErr))
	case err != nil:
		return err
	}
	return m.holder.update(ctx)
}

// Status is the progress of an instance.
type Status struct {
	// Position is how far the source is copied, as the target has confirmed it.
	Position client.Position
	// SourceSeq is the newest seq of the source that the instance has heard of.
	SourceSeq uint64
	// Messages counts the copies that this instance has stored, and Bytes their payloads. Skipped counts the matching
	// messages up to Position that it has left out on purpose. Returned counts those of them that come from the target.
	Messages, Bytes, Skipped, Returned uint64
	// Omitted counts the messages that the target can't take, and Deletions the deletions that it has repeated.
	Omitted, Deletions uint64
	// Erasing says that the source awaits an erasure in the target.
	Erasing bool
	// Oldest is the source's time of the oldest message that was read, but isn't stored yet. It is zero if there is
	// none. So it says nothing about a source that can't be reached.
	Oldest time.Time
}

// Status returns the progress.
func (m *Mirror) Status() Status {
	s := m.outbox.status()
	s.Erasing = m.holder.erasing.Load()
	s.SourceSeq = max(m.reader.sub.TipSeq(), s.Position.Seq())
	return s
}
