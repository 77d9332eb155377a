package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/wait"

	"google.golang.org/protobuf/proto"
)

// The pause after a failed attempt begins with retryMin, and doubles up to retryMax.
const retryMin, retryMax = 100 * time.Millisecond, 10 * time.Second

// errStopped ends the work on a slot that is lost or released, or whose member stops.
var errStopped = errors.New("the work on the slot has stopped")

var errGoexit = errors.New("a handler has ended its goroutine, as t.FailNow does: return an error instead")

// worker handles the messages of one lease for Consume. It subscribes to the slot, calls the program's handler, and
// passes the results to a committer, which stores them in the background. A third goroutine retries dead letters.
//
// A batch can fail in the handler or in the commit. In both cases, the worker halves it until the bad message is alone.
// That message blocks the slot until it succeeds, becomes a dead letter, or an operator skips it.
type worker struct {
	*consumption
	lease *Lease
	// A call of the handler that is running when "reading" ends can finish, unless ctx ends too.
	ctx, reading context.Context
	commits      *committer

	permit  sync.Mutex // held during each call of the handler or of OnDeleted
	inputs  []Input    // these two are reused under that lock
	outputs [][]Message
}

// step is an input with the result of handling it.
type step struct {
	Input
	position *Position // nil stands for that of the input, which is computed only for a commit
	outputs  []*api.Message
	size     int // of the outputs
}

// work runs a worker until its lease is released or lost, or the member stops. JoinGroup calls it for each lease.
func (c *consumption) work(ctx context.Context, lease *Lease) error {
	c.consumer.leases.Store(lease, nil)
	defer c.consumer.leases.Delete(lease)

	reading, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		if wait.For(reading, lease.Releasing()) {
			stop()
		}
	}()

	w := &worker{consumption: c, lease: lease, ctx: ctx, reading: reading}
	w.commits = startCommitter(ctx, lease, w.store, stop)
	read, retried := spawn(w.read, stop), spawn(w.retryLetters, stop)

	err := <-read
	for _, err := range []error{w.commits.close(), err, <-retried} {
		if err != nil && err != errStopped {
			return err
		}
	}
	return nil
}

// spawn runs a task in a new goroutine, and then calls stop. It sends a result even if the task ends that goroutine.
func spawn(task func() error, stop func()) <-chan error {
	result := make(chan error, 1)
	go func() {
		err := errGoexit
		defer func() {
			stop()
			result <- err
		}()
		err = task()
	}()
	return result
}

// read handles the slot's messages and events until the work stops or fails.
func (w *worker) read() error {
	// An event interrupts the wait for the next message, and is handled after the messages before it.
	var events []func() error
	next := wait.Interruptible{Parent: w.reading}
	s, err := w.subscribe(func(handle func() error) {
		events = append(events, handle)
		next.Interrupt()
	})
	if err != nil {
		return w.stopAt(w.lease.Position, err)
	}
	defer s.Close()

	var batch []step
	suspects := 0 // after a batch has hung, this many messages are handled one by one, to find the bad one
	if w.lease.oneByOne {
		suspects = w.MaxBatch
	}
	flush := func() error {
		err := w.process(batch)
		for i := 0; i < len(events) && err == nil; i++ {
			err = events[i]()
		}
		clear(batch)
		batch, events = batch[:0], nil
		return err
	}

	for err == nil && w.reading.Err() == nil {
		d, readErr := s.Next(next.Context())
		if readErr != nil || len(events) > 0 {
			err = flush()
		}

		switch {
		case err != nil:
		case readErr == nil:
			batch = append(batch, step{Input: w.input(d)})
			if !s.buffered() { // the subscription may have passed other topics' messages too
				batch[len(batch)-1].position = new(s.afterBuffered())
			}
			if len(batch) == w.MaxBatch || !s.buffered() || suspects > 0 {
				suspects = max(suspects-1, 0)
				err = flush()
			}
		case errors.Is(readErr, context.Canceled) && w.reading.Err() == nil: // an event has interrupted the wait
			err = w.commits.add(&step{position: new(s.Position())})
		default:
			err = w.stopAt(s.Position(), readErr)
		}
	}
	return err
}

func (w *worker) input(d Delivery) Input {
	return Input{Delivery: d, Slot: w.lease.Slot, Lease: w.lease.Token, Attempt: 1}
}

// subscribe opens the slot's subscription. It only queues gaps and deletions, because the messages before them may
// still wait in the current batch.
func (w *worker) subscribe(queue func(handle func() error)) (*Subscription, error) {
	o := SubscribeOptions{OnWait: w.Group.OnWait}
	if w.OnExpired != nil {
		o.OnExpired = func(e Gap) {
			queue(func() error {
				w.OnExpired(e)
				return nil
			})
		}
	}
	if w.OnDeleted != nil {
		o.OnDeleted = func(d Deletion) { queue(func() error { return w.forget(d) }) }
	}
	return w.lease.Subscribe(w.reading, o)
}

// stopAt acts on the error of the subscription. A gap holds up the slot until a skip ends the lease.
func (w *worker) stopAt(p Position, err error) error {
	if w.reading.Err() != nil {
		return errStopped
	}
	if !errors.Is(err, ErrExpired) {
		return err
	}

	f := Failure{Seq: p.Seq() + 1, Gap: true, Reason: "retention has deleted messages before the group handled them"}
	what := f.Reason
	if gap, ok := errors.AsType[*GapError](err); ok {
		what = gap.Gap.String()
		if gap.Certain {
			f.Topic = gap.Filter
		}
	}
	w.failed(w.input(Delivery{Seq: f.Seq}), &subkind{kind: err, text: what +
		"; to continue without them, run chorale groups skip, or set ConsumeOptions.OnExpired"}, new(streak))

	if err := w.commits.add(&step{position: &p}); err != nil {
		return err
	}
	w.commits.report(f)
	<-w.reading.Done()
	return errStopped
}

// forget calls OnDeleted until it succeeds.
func (w *worker) forget(d Deletion) error {
	for in := w.input(Delivery{Seq: d.Seq}); ; in.Attempt++ {
		err := w.call(&in, 1, func() error { return w.OnDeleted(w.ctx, d) })
		switch err {
		case nil:
			return w.commits.add(&step{position: new(d.Position())})
		case errStopped:
			return err
		}

		w.failed(in, err, new(streak))
		// The error may name what was erased.
		w.commits.report(Failure{Seq: d.Seq, Reason: "the member can't handle a deletion: see its log"})
		if !w.pause(in.Attempt) {
			return errStopped
		}
	}
}

// process handles a batch, and passes the results to the committer. It halves a batch that fails.
func (w *worker) process(batch []step) (err error) {
	switch {
	case len(batch) == 1:
		err = w.persist(batch)
	case len(batch) > 1:
		if err = w.attempt(batch); err != nil && err != errStopped {
			return inHalves(batch, w.process)
		}
	}

	for i := 0; i < len(batch) && err == nil; i++ {
		err = w.commits.add(&batch[i])
	}
	return err
}

func inHalves(steps []step, do func([]step) error) error {
	if err := do(steps[:len(steps)/2]); err != nil {
		return err
	}
	return do(steps[len(steps)/2:])
}

// persist calls the handler for a batch of one message, until that has outputs or a dead letter.
func (w *worker) persist(batch []step) error {
	var failures streak
	for s := &batch[0]; ; s.Attempt++ {
		err := w.attempt(batch)
		if err == nil || err == errStopped {
			return err
		}

		if w.failed(s.Input, err, &failures) {
			s.giveUp(err)
			return nil
		}
		// A message that will soon become a dead letter isn't reported as a blocker. Nor is a retried letter, which
		// the slot's position has already passed.
		if s.Letter == 0 && (w.DeadLetter == "" || s.Attempt >= defaultAttempts) {
			w.commits.report(s.failure(err))
		}
		if !w.pause(s.Attempt) {
			return errStopped
		}
	}
}

// attempt calls the handler once, and sets the outputs of each step.
func (w *worker) attempt(batch []step) error {
	return w.call(&batch[0].Input, len(batch), func() error {
		w.inputs, w.outputs = w.inputs[:0], w.outputs[:0]
		for i := range batch {
			w.inputs = append(w.inputs, batch[i].forProgram())
			w.outputs = append(w.outputs, nil)
		}
		defer clear(w.inputs)
		defer clear(w.outputs)

		err := w.handle(w.ctx, w.inputs, w.outputs)
		for i := 0; i < len(batch) && err == nil; i++ {
			err = batch[i].setOutputs(w.outputs[i])
		}
		if err == nil {
			w.consumer.handled.Add(uint64(len(batch)))
		}
		return err
	})
}

// call runs the program's code for n inputs. It turns a panic into an error. If the code was interrupted, the input
// isn't to blame, and the error is errStopped.
func (w *worker) call(first *Input, n int, code func() error) (err error) {
	w.permit.Lock()
	defer w.permit.Unlock()
	if w.consumer.Paused() {
		w.commits.endCall()
		w.consumer.awaitResume(w.reading)
	}
	if w.reading.Err() != nil {
		return errStopped
	}

	if first.Attempt == 1 && first.Letter == 0 {
		w.commits.begin(first, n)
	}
	defer func() {
		if p := recover(); p != nil {
			err = &panicError{text: fmt.Sprint("panic: ", p), stack: debug.Stack()}
		}
		if err != nil && w.ctx.Err() != nil { // w.reading can still be alive, because a child ends after its parent
			err = errStopped
		}
	}()
	return code()
}

// pause waits after a failed attempt. It returns false if the work stops first.
func (w *worker) pause(attempt int) bool {
	return wait.Sleep(w.reading, min(retryMin<<min(attempt-1, 10), retryMax))
}

// retryLetters handles the dead letters that the node sends, until the work stops or fails.
func (w *worker) retryLetters() error {
	for {
		select {
		case <-w.reading.Done():
			return nil
		case r := <-w.lease.retries:
			batch := []step{{Input: w.input(deliveryOf(r.Input))}}
			batch[0].Letter = r.Letter
			if err := w.persist(batch); err != nil {
				return err
			}
			if err := w.store(w.ctx, batch); err != nil {
				return err
			}
		}
	}
}

// store commits steps. If the cluster refuses outputs, store finds their input, and commits what came before it.
func (w *worker) store(ctx context.Context, steps []step) error {
	refused, err := w.commit(ctx, steps...)
	if !refused {
		return err
	}
	if len(steps) > 1 {
		return inHalves(steps, func(half []step) error { return w.store(ctx, half) })
	}

	// The refused input is alone now. Unless it is a retried dead letter, the handler must not run further ahead of it.
	s := steps[0]
	if s.Letter == 0 {
		resume := w.commits.block()
		defer resume()
	}
	var failures streak
	for ; refused; s.Attempt++ {
		err = fmt.Errorf("the outputs of message %d were refused: %w", s.Seq, err)
		givesUp := w.failed(s.Input, err, &failures)

		// An output with a Failure is already the request for a dead letter, so it can only be tried again.
		if letter := s; givesUp && s.outputs[0].Failure == "" {
			letter.giveUp(err)
			if refused, err := w.commit(ctx, letter); !refused {
				return err
			}
		}

		if s.Letter == 0 {
			if err := w.lease.Fail(ctx, s.failure(err)); err != nil {
				return err
			}
		}
		if !w.pause(s.Attempt) {
			return errStopped
		}
		refused, err = w.commit(ctx, s)
	}
	return err
}

// commit makes one commit. It reports whether the outputs may be the cause of an error.
func (w *worker) commit(ctx context.Context, steps ...step) (refused bool, err error) {
	outputs := make([]*api.Message, 0, len(steps))
	for i := range steps {
		outputs = append(outputs, steps[i].outputs...)
	}

	if last := &steps[len(steps)-1]; last.Letter != 0 {
		err = w.lease.call(ctx, &api.CommitRequest{Letter: last.Letter, Messages: outputs})
	} else {
		err = w.lease.progress.commit(ctx, &commit{position: *cmp.Or(last.position, new(last.Position())), outputs: outputs})
	}

	for _, m := range outputs {
		if m.Failure != "" && err == nil {
			w.consumer.deadLetters.Add(1)
		}
	}

	rejected := errors.Is(err, ErrInvalid) || errors.Is(err, ErrDenied) || errors.Is(err, ErrRefused)
	slotHasMoved := api.Reason(err) == api.ReasonPositionDiffers // something else has committed under this lease
	return len(outputs) > 0 && rejected && !slotHasMoved, err
}

// setOutputs checks and copies what the handler has returned, and marks each output with its input.
func (s *step) setOutputs(outputs []Message) (err error) {
	if slices.ContainsFunc(outputs, Message.conditional) {
		return fmt.Errorf("%w: an output has a condition (such as ExpectedLastSeq), which would apply to the outputs of "+
			"other inputs too: use JoinGroup and Lease.Commit", ErrInvalid)
	}

	s.outputs, s.size, err = encodeOutputs(outputs)
	for _, m := range s.outputs {
		m.InputTopic, m.InputSeq = s.Topic, s.Seq
		s.size += len(s.Topic)
	}
	if s.size > api.MaxMessageBytes-commitBytes {
		return fmt.Errorf("%w: %d outputs are too many for one commit, because each also carries the input's long topic "+
			"name: return fewer outputs", ErrInvalid, len(outputs))
	}
	return err
}

func (m Message) conditional() bool { return m.ExpectedLastSeq != nil || m.Unchanged != nil }

// giveUp replaces the outputs with the request for a dead letter.
func (s *step) giveUp(cause error) {
	m := encodeOutput(Message{Topic: s.Topic, Headers: s.Headers, Payload: s.Payload, Input: InputID{Seq: s.Seq}})
	reason := s.failure(cause).Reason
	m.Failure = strings.ToValidUTF8(reason[:min(len(reason), api.MaxLetterReasonBytes)], "?")
	s.outputs = []*api.Message{m}
	s.size = proto.Size(m) + api.MaxLetterReasonBytes
}

func (s *step) failure(cause error) Failure {
	reason := fmt.Sprint(cause) // unlike cause.Error, it survives a nil pointer
	if p, ok := cause.(*panicError); ok {
		reason = p.text
	}
	return Failure{Seq: s.Seq, Topic: s.Topic, Reason: cmp.Or(reason, "the handler has failed")}
}

// panicError is a panic of the program's code.
type panicError struct {
	text  string
	stack []byte
}

// Error includes the stack.
func (e *panicError) Error() string { return fmt.Sprintf("%s\n\n%s", e.text, e.stack) }
