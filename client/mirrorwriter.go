package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"chorale/api"

	"google.golang.org/grpc"
)

const (
	// mirrorCommitsInFlight hides the delay of the network. The node stores one commit after the other.
	mirrorCommitsInFlight = 8
	// mirrorCheckEvery is how often an idle instance checks that it can reach the target, and isn't fenced.
	mirrorCheckEvery = 2 * time.Second
	// maxMirrorPatience limits mirrorWriter.patience.
	maxMirrorPatience = 10 * time.Minute
)

// mirrorWriter sends the commits of an outbox to the target. If anything goes wrong, it sends all unconfirmed commits
// again, unchanged, to any node. The position in the target shows which of them are stored already.
type mirrorWriter struct {
	client   *Client
	options  MirrorOptions
	instance string
	holder   *mirrorHolder
	outbox   *outbox
	waits    *waiter

	window int // how many commits may be in flight
	// patience is how long an answer may take. It grows after a stall, because the link may be slow.
	patience time.Duration
}

// ask repeats a call until a node decides it.
func (w *mirrorWriter) ask(
	ctx context.Context, call func(context.Context, *node) (*api.Mirror, error),
) (m *api.Mirror, err error) {
	for {
		n, err := w.client.nodes.next(ctx)
		if err == nil {
			limited, cancel := context.WithTimeout(ctx, w.client.stall)
			m, err = call(limited, n)
			cancel()
		}
		if err == nil {
			w.waits.serve(n.address)
			w.client.nodes.worked(n)
			return m, w.client.nodes.belongs(n, m.Target)
		}
		if err := w.handle(ctx, n, err); err != nil {
			return nil, err
		}
	}
}

// handle returns nil if the writer should try again after an error.
func (w *mirrorWriter) handle(ctx context.Context, n *node, err error) error {
	switch {
	case w.client.ctx.Err() != nil:
		return fmt.Errorf("%w: the client", ErrClosed)
	case ctx.Err() != nil:
		return w.waits.withLastError(ctx.Err())
	}
	switch e := n.failure(err); {
	case e.kind == ErrThrottled:
		w.window = 1 // the node would ignore further commits
		w.waits.throttle(e)
		w.client.sleep(ctx, e.retryAfter)
		return nil
	case e.retry, e.kind == ErrUncertain:
		return w.client.failed(n, e, w.waits)
	default:
		w.client.nodes.worked(n)
		return e.full()
	}
}

// run returns nil when the outbox is finished.
func (w *mirrorWriter) run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(w.client.ctx, cancel)()
	w.window, w.patience = mirrorCommitsInFlight, w.client.stall
	for {
		n, err := w.client.nodes.next(ctx)
		if err == nil {
			err = w.session(ctx, n)
		}
		if err == nil {
			return nil
		}
		if err := w.handle(ctx, n, err); err != nil {
			return err
		}
	}
}

type commitStream = grpc.BidiStreamingClient[api.CommitMirrorRequest, api.CommitMirrorResponse]

// mirrorAnswer is the target's answer to a commit.
type mirrorAnswer struct {
	tooLarge []uint32 // the indexes of the copies that it has left out
	kept     bool     // it has refused a deletion
	err      error
}

// session sends commits to one node, until the outbox is finished or something fails.
func (w *mirrorWriter) session(ctx context.Context, n *node) error {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// There is room for all commits in flight, so this goroutine never waits for the network.
	commits := make(chan *mirrorCommit, mirrorCommitsInFlight)
	answers := make(chan mirrorAnswer, mirrorCommitsInFlight+1)
	tasks.Go(func() {
		s, err := n.mirrors.CommitMirror(ctx)
		if err != nil {
			answers <- mirrorAnswer{err: err}
			return
		}
		tasks.Go(func() { w.send(ctx, s, commits) })
		receiveAnswers(ctx, s, answers)
	})
	sent, since := 0, time.Now() // since is when the wait for the next answer, or the idle time, began
	for !w.outbox.finished() {
		for ; sent < w.window; sent++ {
			c := w.outbox.commit(sent)
			if c == nil || sent > 0 && (c.deletion != nil || w.outbox.commit(0).deletion != nil) { // a deletion goes alone
				break
			}
			if sent == 0 {
				since = time.Now()
			}
			if c.deletion != nil {
				tasks.Go(func() { answers <- w.deleteCopies(ctx, n, c.deletion) })
			} else {
				commits <- c
			}
		}
		limit := w.patience
		if sent == 0 {
			limit = mirrorCheckEvery
		}
		select {
		case <-w.outbox.filled:
		case a := <-answers:
			if a.err == nil && sent == 0 {
				a.err = errors.New("it has answered a commit that wasn't sent")
			}
			if err := w.confirm(a); err != nil {
				return err
			}
			w.served(n, time.Since(since))
			sent, since = sent-1, time.Now()
		case <-time.After(limit - time.Since(since)):
			if sent > 0 {
				w.patience = min(2*w.patience, max(maxMirrorPatience, w.client.stall))
				return errStalled
			}
			w.outbox.addCheck()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

func (w *mirrorWriter) deleteCopies(ctx context.Context, n *node, q *api.DeleteCopiesRequest) mirrorAnswer {
	q.Name, q.Instance = w.options.Name, w.instance
	_, err := n.mirrors.DeleteCopies(ctx, q)
	if api.Reason(err) == api.ReasonCopiesKept {
		return mirrorAnswer{kept: true}
	}
	return mirrorAnswer{err: err}
}

// confirm handles the answer for the oldest commit.
func (w *mirrorWriter) confirm(a mirrorAnswer) error {
	if a.err != nil {
		return a.err
	}
	c := w.outbox.commit(0)
	if len(a.tooLarge) > 0 && int(slices.Max(a.tooLarge)) >= len(c.originals) {
		return errors.New("it has left out a message that wasn't sent")
	}
	for _, i := range a.tooLarge {
		m := c.originals[i]
		w.options.warn(MirrorOmitted, m.seq, "left out the message with seq %d: its payload of %d bytes exceeds the "+
			"target's limit: raise that with chorale settings set payload-limit", m.seq, m.payloadBytes)
	}
	if a.kept {
		w.options.warn(MirrorKept, c.deletion.Seq, "kept the copies of the deletion at seq %d, because the token doesn't "+
			"administer them in the target: delete them there", c.deletion.Seq)
	}
	w.outbox.confirm(a)
	if c.lastDeletion > 0 {
		w.holder.passed(c.lastDeletion)
	}
	return nil
}

// served notes that a node has answered a commit after this time.
func (w *mirrorWriter) served(n *node, took time.Duration) {
	w.waits.serve(n.address)
	w.client.nodes.worked(n)
	w.window = min(w.window+1, mirrorCommitsInFlight)
	if took < w.patience/8 {
		w.patience = max(w.patience/2, w.client.stall)
	}
}

// send sends commits until ctx or the stream ends. The receiver learns why.
func (w *mirrorWriter) send(ctx context.Context, s commitStream, commits <-chan *mirrorCommit) {
	for {
		select {
		case c := <-commits:
			if s.Send(c.request(w.options.Name, w.instance)) != nil {
				return
			}
		case <-ctx.Done():
			return
		}
	}
}

// receiveAnswers passes on each answer, and then the error that ends the stream.
func receiveAnswers(ctx context.Context, s commitStream, answers chan<- mirrorAnswer) {
	for err := error(nil); err == nil; {
		var r *api.CommitMirrorResponse
		if r, err = s.Recv(); err == io.EOF {
			err = errors.New("the node ended the stream")
		}
		select {
		case answers <- mirrorAnswer{tooLarge: r.GetTooLarge(), err: err}:
		case <-ctx.Done():
			return
		}
	}
}
