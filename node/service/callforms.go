package service

import (
	"context"
	"fmt"
	"runtime/debug"

	"chorale/internal/access"
)

// This file has the four forms of a call: Unary, Streaming, Pipelined and Permit. Each has a Do method for adapters.
// Handlers aren't exported, and each Do reaches its handler through Caller.run, so no adapter can skip the checks.
// In the type parameters, Q is the request and R is the response.

// Call is an entry of the table in calls.go.
type Call interface {
	rules() *rule
}

func (r *rule) rules() *rule { return r }

// Method is a call for an adapter that decodes and encodes messages without knowing their types.
type Method interface {
	Call
	// Serve is like the call's Do method. It passes an empty request to receive, which must fill it, and then passes
	// each response to send.
	Serve(ctx context.Context, s *Caller, receive, send func(message any) error) error
}

var methods = map[string]Method{}

// register panics if the name is taken. Otherwise a copied row of the table could replace the rule of another call.
func register(m Method) {
	name := m.rules().name
	if methods[name] != nil {
		panic("two calls have the name " + name)
	}
	methods[name] = m
}

// Lookup returns the unary or streaming call with this name, or nil.
func Lookup(name string) Method { return methods[name] }

// Unary is a call with one request and one response.
type Unary[Q, R any] struct {
	rule
	handle func(*Caller, context.Context, *Q) (*R, error)
}

func unary[Q, R any](
	name string, who audience, with traits, handle func(*Caller, context.Context, *Q) (*R, error),
) *Unary[Q, R] {
	c := &Unary[Q, R]{rule{name, who, with}, handle}
	register(c)
	return c
}

// Do makes the call. It may change q. The error is an *Error.
func (c *Unary[Q, R]) Do(ctx context.Context, s *Caller, q *Q) (*R, error) {
	var answer *R
	err := s.run(ctx, &c.rule, q, func(ctx context.Context) (err error) {
		// atLeader tries the handler here, and forwards the call if that says that this node doesn't lead.
		if c.has(onLeader) && !s.forwarded {
			answer, err = c.atLeader(ctx, s, q)
		} else {
			answer, err = c.handle(s, ctx, q)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return answer, nil
}

// Serve implements Method.
func (c *Unary[Q, R]) Serve(ctx context.Context, s *Caller, receive, send func(any) error) error {
	q := new(Q)
	if err := receive(q); err != nil {
		return err
	}

	answer, err := c.Do(ctx, s, q)
	if err != nil {
		return err
	}
	return send(answer)
}

// Streaming is a call with one request and any number of responses. It ends when the caller's token becomes invalid.
type Streaming[Q, R any] struct {
	rule
	handle func(*Caller, context.Context, *Q, func(*R) error) error
}

func streaming[Q, R any](
	name string, who audience, with traits, handle func(*Caller, context.Context, *Q, func(*R) error) error,
) *Streaming[Q, R] {
	c := &Streaming[Q, R]{rule{name, who, with}, handle}
	register(c)
	return c
}

// Do makes the call, and passes each response to send. A response is valid until send returns. If send fails, the call
// ends. Do may change q. The error is an *Error.
func (c *Streaming[Q, R]) Do(ctx context.Context, s *Caller, q *Q, send func(*R) error) error {
	return s.runStream(ctx, &c.rule, func(ctx context.Context) error {
		// Before each response, guarded checks the token again, and counted charges the memory budget.
		return c.handle(s, ctx, q, guarded(s, counted(s.call, send)))
	})
}

// Serve implements Method.
func (c *Streaming[Q, R]) Serve(ctx context.Context, s *Caller, receive, send func(any) error) error {
	return s.runStream(ctx, &c.rule, func(ctx context.Context) error {
		q := new(Q)
		if err := receive(q); err != nil {
			return err
		}
		return c.handle(s, ctx, q, guarded(s, counted(s.call, func(response *R) error { return send(response) })))
	})
}

// Pipelined is the form of Publish: many batches, each with its own result.
type Pipelined struct{ rule }

// Do publishes the batches of a pipeline, until they end or one is throttled. A refused batch is a result. Do itself
// fails if the pipeline does, the caller's token becomes invalid, or the node stops. The error is an *Error.
func (c *Pipelined) Do(ctx context.Context, s *Caller, p Pipeline) error {
	return s.runStream(ctx, &c.rule, func(ctx context.Context) error { return s.publish(ctx, p) })
}

// Permit is a call whose work the adapter does itself.
type Permit struct{ rule }

// Do runs the work if the caller may have it done, and cancels its context when the caller's token becomes invalid. If
// the caller can ask for any number of responses, the work must call check before each one. The error is an *Error.
func (c *Permit) Do(ctx context.Context, s *Caller, work func(ctx context.Context, check func() error) error) error {
	return s.runStream(ctx, &c.rule, func(ctx context.Context) error {
		return work(ctx, s.checkValid)
	})
}

// run surrounds each handler. It checks the caller. If the call's rule says so, it catches up with the leader and
// writes the audit log. It turns errors and panics into an *Error. The request is nil for a stream.
func (s *Caller) run(ctx context.Context, r *rule, request any, handle func(context.Context) error) (err error) {
	if s == nil || s.token == nil {
		return unauthenticated("the call has no caller")
	}

	recorded := false // by withAudit
	defer func() {
		if !recorded {
			s.noteRefusal(r.name, err)
		}
	}()
	defer s.hideCluster(&err)
	defer s.finish(&err)
	defer s.recoverPanic(r.name, &err)

	if err := s.authorize(ctx, r); err != nil {
		return err
	}
	if s.who == anonymous {
		s.metrics.Anonymous.Inc()
	}

	if r.has(current) && !s.forwarded { // another node only asks for this node's connections
		if err := s.catchUp(ctx); err != nil {
			return err
		}
	}

	// A drained node must begin its shutdown only after the result of the call is in the audit log.
	if s.drainsItself(request) {
		defer s.stopIfDrained()
	}
	if s.audits(r) {
		return s.withAudit(ctx, r, request, func(ctx context.Context) error {
			recorded = true
			return handle(ctx)
		})
	}
	return handle(ctx)
}

func (s *Caller) runStream(ctx context.Context, r *rule, handle func(context.Context) error) error {
	return s.run(ctx, r, nil, func(ctx context.Context) error { return s.whileValid(ctx, handle) })
}

// authorize checks that the caller may make a call now. Its token may have been revoked since it was authenticated.
func (s *Caller) authorize(ctx context.Context, r *rule) error {
	if err := s.checkKey(); err != nil {
		return err
	}
	if s.token != access.Root {
		if err := s.checkKnowsTokens(ctx, r); err != nil {
			return err
		}
		if err := s.checkValid(); err != nil {
			return err
		}
	}

	s.identify()
	return s.checkAudience(r)
}

// catchUp waits until this node has applied all that was acknowledged before. That may revoke the caller's token.
func (s *Caller) catchUp(ctx context.Context) error {
	if err := s.caughtUp(); err != nil {
		return err
	}
	if err := s.replica.Sync(ctx); err != nil {
		return err
	}
	return s.checkValid()
}

// finish turns the error of a call into an *Error, and counts it.
func (s *core) finish(err *error) {
	*err = s.toError(*err)
	s.countRefusal(*err)
}

// recoverPanic must be deferred. It logs and counts a panic, and turns it into an error.
func (s *core) recoverPanic(method string, err *error) {
	if p := recover(); p != nil {
		s.log.Error("a request caused a panic", "method", method, "panic", p, "stack", string(debug.Stack()))
		s.metrics.Panics.Inc()
		*err = newError(Internal, "", fmt.Sprintf("bug in this node: %v", p), nil)
	}
}

// guard runs code of a call outside of its handler's goroutine, and turns a panic into an *Error.
func (s *core) guard(method string, f func() error) (err error) {
	defer s.recoverPanic(method, &err)
	return f()
}

// Guard runs an adapter's own code for a request. If that panics, Guard returns an *Error, as a call does.
func (s *Service) Guard(method string, f func() error) error { return s.guard(method, f) }
