package service

import (
	"context"
	"errors"
	"io"
	"strings"

	"chorale/api"
	"chorale/internal/disk"
	"chorale/node/monitor"
)

// This file handles LoadMany, a stream of requests that each have many loads. Each request checks the caller again, and
// each load is counted, refused and audited as a call of Load or Get would be.
//
// End users can't open such a stream, because their limit on open calls wouldn't bound its loads.

// loadStreamBytes is the memory for the second goroutine of a stream, and for a small response.
const loadStreamBytes = 24 << 10

// ManyLoads is the form of LoadMany.
type ManyLoads struct{ rule }

func manyLoads(name string, who audience, with traits) *ManyLoads {
	c := &ManyLoads{rule{name, who, with}}
	register(c)
	return c
}

// Serve implements Method. It answers requests until receive returns io.EOF, the caller's token becomes invalid, or the
// node stops. A call of receive can still be waiting then, and the adapter must unblock it.
func (c *ManyLoads) Serve(ctx context.Context, s *Caller, receive, send func(any) error) error {
	return s.runStream(ctx, &c.rule, func(ctx context.Context) error {
		if err := s.call.ChargeMemory(loadStreamBytes); err != nil {
			return err
		}
		stream := &loadStream{caller: s, receive: receive, send: send, answering: disk.NewIOLock(), prepaidCalls: 1}

		// Receiving blocks until the call has ended. So another goroutine does all the work, and this one only ends the call.
		ended := make(chan error, 1)
		go func() { ended <- s.guard(c.name, func() error { return stream.run(ctx) }) }()
		defer stream.close()

		select {
		case err := <-ended:
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		case <-s.life.Done():
			return s.life.Err()
		case <-ctx.Done():
			return ctx.Err()
		}
	})
}

// loadStream is a call of LoadMany.
type loadStream struct {
	caller        *Caller
	receive, send func(any) error

	answering    disk.IOLock // is held from a request until its response, and guards the other fields
	closed       bool
	prepaidCalls int // Authenticate has counted the stream as a call, which stands for its first load
}

// run answers requests until that fails.
func (st *loadStream) run(ctx context.Context) error {
	for {
		q := new(api.LoadManyRequest)
		if err := st.receive(q); err != nil {
			return err
		}
		if err := st.answer(ctx, q); err != nil {
			return err
		}
	}
}

// close waits for the response to a request that has begun, and prevents further ones.
func (st *loadStream) close() {
	st.answering.Lock()
	defer st.answering.Unlock()
	st.closed = true
}

func (st *loadStream) answer(ctx context.Context, q *api.LoadManyRequest) error {
	st.answering.Lock()
	defer st.answering.Unlock()
	if st.closed {
		return io.EOF
	}

	s := st.caller
	if err := s.checkValid(); err != nil {
		return err
	}
	response, err := s.delivery.LoadMany(ctx, reading{s}, q, s.explainLoad)
	if err != nil {
		return err
	}
	st.count(response)

	// The node may have applied a revocation meanwhile.
	if err := s.checkValid(); err != nil {
		return err
	}
	return st.send(response)
}

// count counts each load as a call, unless the client must make a call for it.
func (st *loadStream) count(response *api.LoadManyResponse) {
	calls := 0
	for _, r := range response.Results {
		if !r.NeedsOwnCall {
			calls++
		}
	}
	prepaid := min(calls, st.prepaidCalls)
	st.prepaidCalls -= prepaid

	s := st.caller
	s.usage.Add(monitor.Calls, int64(calls-prepaid))
	if s.who == anonymous {
		s.metrics.Anonymous.Add(float64(calls - prepaid))
	}
}

// explainLoad converts, counts and audits the failure of one load, as Caller.run does for a call.
func (s *Caller) explainLoad(q *api.TopicLoad, err error) *api.LoadError {
	action := Load.name
	if q.OnlyLast {
		action = Get.name
	}
	s.finish(&err)
	s.noteRefusal(action, err)

	e := err.(*Error)
	return &api.LoadError{
		Code: string(e.Kind), Message: strings.ToValidUTF8(e.Error(), "\uFFFD"), Reason: e.Reason, Metadata: e.Details,
	}
}
