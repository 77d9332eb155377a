package machine

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"runtime/debug"
	"slices"
	"time"

	"chorale/client"
	"chorale/internal/topic"
)

// State is the part of a service that the program supplies. It must follow the rules in the package's documentation.
type State interface {
	// Apply handles an input, a timer or a deletion. Skip an input that you don't understand, or publish a copy of it. A
	// panic holds up the service until an operator skips the event.
	// Don't keep the event. If you keep a part of its payload, clone it; see client.Delivery.
	Apply(e *Event)
	// Save writes the state, without changing it. No event is applied meanwhile, but Service.Read goes on. The writer
	// doesn't wait for the network. It returns an error if the service is stopping.
	Save(w io.Writer) error
	// Load reads what Save has written. It is called at most once, on a new state. If the snapshot turns out to be
	// incomplete, the reader returns an error, and the state is discarded.
	Load(r io.Reader) error
}

// Event is an input, a timer that has fired, or a deletion. Its methods may be called only during State.Apply. An
// invalid argument has the same effect as a panic. To test Apply, use package machinetest.
type Event struct {
	// Delivery is the input. Its Time is in UTC. For a timer, only two fields are set: Time is the timer's deadline, and
	// Seq belongs to the message that has fired it. A deletion has Seq, Time and Topic, which is the part of its filter
	// before the first wildcard.
	client.Delivery
	// Timer is the name of the timer, or "" for other events.
	Timer string
	// Deleted is set if inputs were deleted. Forget the topics that it matches, and cancel their timers. It is always
	// exact, and no wider than the service's filters. It can match topics that the state has never seen.
	Deleted *client.Deletion

	effects *effects
	now     time.Time // Time, which Apply may overwrite
}

// Publish adds an output. The outputs of a service are stored exactly once, in the order of these calls. Those of one
// input are stored atomically, unless they and the outputs of the timers before it exceed 16,384 messages or 4 MiB.
// Publish copies the message. It must have no condition, because the state can't learn of the outcome.
func (e *Event) Publish(m client.Message) {
	x := e.effects
	switch err := topic.Validate(m.Topic); {
	case err != nil:
		x.fail("Publish: %v", err)
	case topic.Reserved(m.Topic):
		x.fail("Publish: the topic %s is reserved", m.Topic)
	case m.ExpectedLastSeq != nil || m.Unchanged != nil:
		x.fail("Publish: the output to %s has a condition", m.Topic)
	default:
		m.Payload = bytes.Clone(m.Payload)
		m.Headers = slices.Clone(m.Headers)
		for i := range m.Headers {
			m.Headers[i].Value = bytes.Clone(m.Headers[i].Value)
		}
		m.Input = x.input
		x.backlog = append(x.backlog, output{Message: m, cause: x.cause})
	}
}

// SetTimer starts a timer, or moves the one with this name. The name has 1 to 4,096 bytes. A deadline before the
// event's Time counts as that time.
//
// A timer fires once, just before the first message whose time is at or after the deadline. If no input arrives, the
// active instance publishes a tick for that. Timers fire in the order of their deadlines, and then of their names.
// They are a part of each snapshot.
func (e *Event) SetTimer(name string, deadline time.Time) {
	if name == "" || len(name) > maxTimerNameBytes {
		e.effects.fail("SetTimer: the name has %d bytes, want 1 to %d", len(name), maxTimerNameBytes)
		return
	}
	switch {
	case deadline.Before(e.now):
		deadline = e.now
	case deadline.After(lastDeadline):
		deadline = lastDeadline
	}
	e.effects.timers.set(name, deadline.UnixNano())
}

// CancelTimer stops a timer. It does nothing if there is no timer with this name.
func (e *Event) CancelTimer(name string) { e.effects.timers.cancel(name) }

// One commit is limited, but one message can fire any number of timers. So at most this many outputs belong to one seq,
// and the rest belongs to the following messages. All instances must agree on these limits.
const (
	maxStepOutputs = 16_384
	maxStepBytes   = 4 << 20
)

// output is a message, and the event that has published it.
type output struct {
	client.Message
	cause cause
}

// effects has what events change besides the program's state.
type effects struct {
	timers  timers
	backlog []output // those that don't belong to a seq yet
	mistake string   // the program's first invalid call

	// These describe the event that is being applied.
	cause cause
	input client.InputID
}

func (x *effects) fail(format string, args ...any) {
	if x.mistake == "" {
		x.mistake = fmt.Sprintf(format, args...)
	}
}

// entry is a step in the history of a service: a message, or the events of one deletion.
type entry struct {
	client.Delivery      // a deletion has only Seq and Time
	own             bool // it is about one of the service's own topics
	deletions       []client.Deletion
}

// replica is the deterministic part of an instance. It reads no clock, and is not safe for concurrent use.
type replica[S State] struct {
	effects
	state  S
	skips  skips
	seq    uint64 // all messages up to here are applied
	events int    // since the replica was created
	event  Event  // reused
}

// step fires the timers that are due at an entry, and then applies it. It returns the outputs that belong to the
// entry's seq. Its error is an *obstacle, after which the state may be half changed, and must not be used.
func (r *replica[S]) step(e *entry) ([]output, error) {
	for now := e.Time.UnixNano(); r.timers.next() <= now; {
		t := r.timers.pop()
		fired := Event{Delivery: client.Delivery{Seq: e.Seq, Time: time.Unix(0, t.deadline)}, Timer: t.name}
		if err := r.apply(fired, client.InputID{Seq: e.Seq - 1}); err != nil { // it comes before an erasure at e.Seq
			return nil, err
		}
	}
	for _, d := range e.deletions {
		d.Time = d.Time.UTC()
		deleted := Event{Delivery: client.Delivery{Seq: e.Seq, Time: e.Time, Topic: topic.Root(d.Filter)}, Deleted: &d}
		if err := r.apply(deleted, client.InputID{Seq: e.Seq}); err != nil {
			return nil, err
		}
	}
	if !e.own && e.deletions == nil {
		if err := r.apply(Event{Delivery: e.Delivery}, client.InputID{Topic: e.Topic, Seq: e.Seq}); err != nil {
			return nil, err
		}
	}
	r.seq = e.Seq
	return r.takeOutputs(), nil
}

// apply calls the program, unless an operator has skipped the event.
func (r *replica[S]) apply(e Event, input client.InputID) (err error) {
	r.cause, r.input = cause{seq: e.Seq, topic: input.Topic, timer: e.Timer}, input
	if r.skips.has(e.Seq, r.cause) {
		return nil
	}
	e.Time = e.Time.UTC() // the local time zone would make the state depend on the machine
	e.effects, e.now = &r.effects, e.Time
	r.event = e
	r.events++
	defer func() {
		if value := recover(); value != nil {
			o := r.cause.failure(e.Seq, fmt.Errorf("a panic in Apply: %v", value))
			o.stack = string(debug.Stack())
			err = o
		}
	}()
	r.state.Apply(&r.event)
	if r.mistake != "" {
		return r.cause.failure(e.Seq, fmt.Errorf("%w: %s", client.ErrInvalid, r.mistake))
	}
	return nil
}

// takeOutputs removes as many outputs from the backlog as one seq may have.
func (r *replica[S]) takeOutputs() []output {
	if r.skips.at(r.seq) {
		r.backlog = slices.DeleteFunc(r.backlog, func(o output) bool { return r.skips.has(r.seq, o.cause) })
	}
	n, size := 0, 0
	for n < min(len(r.backlog), maxStepOutputs) {
		if size += outputBytes(r.backlog[n].Message); n > 0 && size > maxStepBytes {
			break
		}
		n++
	}
	outputs := r.backlog[:n:n]
	r.backlog = r.backlog[n:]
	if len(r.backlog) == 0 {
		r.backlog = nil
	}
	return outputs
}

// outputBytes returns an upper bound for the size of a message in a commit.
func outputBytes(m client.Message) int {
	const messageOverhead, headerOverhead = 128, 16
	size := messageOverhead + len(m.Topic) + len(m.Input.Topic) + len(m.Payload)
	for _, h := range m.Headers {
		size += headerOverhead + len(h.Key) + len(h.Value)
	}
	return size
}

// save writes the bytes of a snapshot. The backlog must be empty.
func (r *replica[S]) save(w io.Writer) error {
	b := bufio.NewWriterSize(w, ioBytes)
	r.timers.save(b)
	if err := r.state.Save(b); err != nil {
		return err
	}
	return b.Flush()
}

// load is the inverse of save.
func (r *replica[S]) load(from io.Reader) error {
	b := bufio.NewReaderSize(from, ioBytes)
	if err := r.timers.load(b); err != nil {
		return fmt.Errorf("its timers: %w", err)
	}
	return r.state.Load(b)
}

// ioBytes is the size of the buffers for Save and Load.
const ioBytes = 64 << 10
