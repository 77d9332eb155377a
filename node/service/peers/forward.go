package peers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"

	"chorale/api"
	"chorale/node/replica"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
)

// forwardStream forwards the batches that clients publish at a follower to the leader. All clients share one stream.
// It sends each batch without waiting for earlier results. The leader answers in order, so a result always belongs to
// the oldest pending batch.
type forwardStream struct {
	grpc.BidiStreamingClient[api.PublishRequest, api.PublishResponse]
	cancel context.CancelFunc

	mu      sync.Mutex // guards the fields below
	lastID  uint64
	pending []pendingBatch // batches without a result yet, sorted by ID
	err     error          // why the stream has ended
}

type pendingBatch struct {
	id   uint64
	done func([]raftfsm.Outcome, error)
}

// Submit implements replica.Peers. It calls done once. ErrUnavailable means that the batch wasn't stored, and
// ErrUnknown that it may be. The lock n.sending makes sure that batches are sent in the order of their IDs.
func (p *Peers) Submit(
	ctx context.Context, leader raft.ServerID, by replica.Publisher, batch []byte, done func([]raftfsm.Outcome, error),
) {
	n, err := p.peer(leader)
	if err != nil {
		done(nil, err)
		return
	}

	if err := n.sending.Acquire(ctx, 1); err != nil {
		done(nil, fmt.Errorf("%w: %w", replica.ErrUnavailable, err))
		return
	}
	defer n.sending.Release(1)

	// Copy the batch first. Once it is registered, a failing stream can call done at any time, and the caller
	// then reuses the batch.
	frame := &api.BatchFrame{Batch: mem.Copy(batch, api.Buffers), Credential: by.Encode()}
	defer frame.Release()

	s, ok := n.stream, false
	frame.ID, ok = s.add(done)
	if !ok {
		if s, err = p.openStream(n); err == nil {
			frame.ID, ok = s.add(done)
		}
		if !ok {
			done(nil,
				fmt.Errorf("%w: the connection to node %s failed: %w", replica.ErrUnavailable, leader, cmp.Or(err, io.EOF)))
			return
		}
	}

	if err := s.SendMsg(frame); err != nil {
		// The goroutine in s.receive will see the error and fail all pending batches, including this one.
		s.cancel()
		n.stream = nil
	}
}

// openStream opens a new stream to a node. The caller must hold n.sending.
func (p *Peers) openStream(n *peer) (*forwardStream, error) {
	ctx, cancel := context.WithCancel(markForwarded(n.life))
	stream, err := api.NewStreamClient(n.conn).Publish(ctx)
	if err != nil {
		cancel()
		return nil, err
	}
	s := &forwardStream{BidiStreamingClient: stream, cancel: cancel}

	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.life.Err(); err != nil { // Close may already be waiting for the receivers
		cancel()
		return nil, err
	}
	p.running.Go(func() {
		defer cancel()
		err := s.receive()
		if n.life.Err() != nil {
			err = errors.New("this node has closed it") // gRPC only says "context canceled"
		}
		s.fail(err)
	})
	n.stream = s
	return s, nil
}

// add registers a batch that will be sent next. It returns false if s is nil or has failed.
func (s *forwardStream) add(done func([]raftfsm.Outcome, error)) (id uint64, ok bool) {
	if s == nil {
		return 0, false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return 0, false
	}
	s.lastID++
	s.pending = append(s.pending, pendingBatch{s.lastID, done})
	return s.lastID, true
}

// receive passes results to their batches until the stream ends.
func (s *forwardStream) receive() error {
	for {
		r, err := s.Recv()
		if err != nil {
			return err
		}

		s.mu.Lock()
		if len(s.pending) == 0 || s.pending[0].id != r.Id {
			s.mu.Unlock()
			return fmt.Errorf("unexpected result for batch %d", r.Id)
		}
		b := s.pending[0]
		s.pending = s.pending[1:]
		s.mu.Unlock()

		b.done(publishResult(r))
	}
}

// fail reports ErrUnknown for all pending batches, because the leader may have stored them.
func (s *forwardStream) fail(cause error) {
	s.mu.Lock()
	pending := s.pending
	s.pending = nil
	s.err = cause
	s.mu.Unlock()

	for _, b := range pending {
		b.done(nil, fmt.Errorf("%w: the connection to the leader failed: %w", replica.ErrUnknown, cause))
	}
}

// publishResult converts the leader's response to the result of replica.SubmitLocal.
func publishResult(r *api.PublishResponse) ([]raftfsm.Outcome, error) {
	if e := r.Error; e != nil {
		kind := replica.ErrUnknown
		switch e.Kind {
		case api.PublishError_INVALID:
			kind = replica.ErrInvalid
		case api.PublishError_UNAVAILABLE:
			kind = replica.ErrUnavailable
		}
		// The leader's text already begins with that of its kind.
		text := strings.TrimPrefix(e.Message, kind.Error()+": ")
		cause := errors.New(text)
		if e.PayloadLimit > 0 {
			cause = &replica.PayloadError{Limit: int(e.PayloadLimit), Text: e.Message}
		}
		return nil, fmt.Errorf("%w: %w", kind, cause)
	}

	outcomes := make([]raftfsm.Outcome, len(r.Outcomes))
	for i, o := range r.Outcomes {
		outcomes[i] = raftfsm.Outcome{
			Kind: raftfsm.OutcomeKind(o.Kind), Seq: o.Seq, AtomicBatches: o.AtomicBatches, Index: o.Index,
		}
	}
	return outcomes, nil
}
