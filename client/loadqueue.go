package client

import (
	"context"
	"errors"
	"io"
	"runtime"
	"slices"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/wait"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// This file lets concurrent loads share requests, as publishes share a sync in group commit. A gRPC call costs more
// than a small load, so the requests travel on open streams of LoadMany. Each stream has one request at a time.
//
// A load that is alone sends its request and waits for the response itself, because each further goroutine would add to
// its latency. Concurrent loads queue, and a goroutine sends them together. So a caller that gives up ends no request
// but its own.
//
// For example, 16 workers load in a loop. They form two requests of about eight loads, and the client handles one
// response while the node works on the other request.

const (
	// A queued load is sent at once while fewer than fewRequests are in flight. Otherwise it waits for one of those to
	// end, but only for requestDelay, because they may be slow. Beyond maxRequests, it waits for as long as it takes.
	fewRequests, maxRequests = 2, 64
	requestDelay             = time.Millisecond

	// streamLifetime ends streams that are idle, and lets a load balancer spread those that aren't.
	streamLifetime = 2 * time.Second
	// unsharedFor is how long the client makes no streams to a node that has refused to open one.
	unsharedFor = 15 * time.Second
)

// errNeedsOwnCall means that a load must use the method Load or Get.
var errNeedsOwnCall = errors.New("the load needs its own call")

// loadQueue sends the loads of one node. It is safe for concurrent use.
type loadQueue struct {
	link *link

	mu        sync.Mutex
	token     string    // of all callers and streams; it changes only while there are no callers and no requests
	callers   int       // in load
	refusedAt time.Time // when the node has last refused to open a stream

	queue     []*queuedLoad
	requests  int         // in flight, including one that a sender is about to take from the queue
	gathering bool        // there is such a sender
	delay     *time.Timer // starts a further sender after requestDelay; nil until it is needed
	delayed   bool        // that timer is running
	idle      []*loadStream
}

// queuedLoad is a load that waits for its result.
type queuedLoad struct {
	request *api.TopicLoad

	done   chan struct{} // closed when result or err is set
	result *api.LoadResult
	err    error
}

// loadStream is a call of LoadMany. Only one goroutine sends and receives at a time.
type loadStream struct {
	grpc.ClientStream // nil until its first request

	ctx     context.Context
	cancel  context.CancelFunc
	expired bool // guarded by loadQueue.mu
}

// load makes a load with a token, which is "" if the client has none. The error is errNeedsOwnCall, that of ctx, or
// that of the whole request.
func (q *loadQueue) load(ctx context.Context, token string, request *api.TopicLoad) (*api.LoadResult, error) {
	q.mu.Lock()
	alone := q.callers == 0 && q.requests == 0
	if alone && token != q.token {
		q.token = token
		q.closeIdle()
	}
	if refused := !q.refusedAt.IsZero() && time.Since(q.refusedAt) < unsharedFor; refused || token != q.token {
		q.mu.Unlock()
		return nil, errNeedsOwnCall
	}

	q.callers++
	if alone {
		q.requests++
		q.mu.Unlock()
		return q.loadAlone(ctx, request)
	}

	l := &queuedLoad{request: request, done: make(chan struct{})}
	q.queue = append(q.queue, l)
	q.schedule()
	q.mu.Unlock()
	return q.await(ctx, l)
}

// loadAlone makes a request for one load, in the caller's goroutine.
func (q *loadQueue) loadAlone(ctx context.Context, request *api.TopicLoad) (*api.LoadResult, error) {
	results, err := q.exchange(ctx, []*api.TopicLoad{request})

	q.mu.Lock()
	q.callers--
	q.requests--
	q.schedule()
	q.mu.Unlock()

	if err != nil {
		return nil, err
	}
	return results[0], nil
}

// await waits for the result of a queued load.
func (q *loadQueue) await(ctx context.Context, l *queuedLoad) (*api.LoadResult, error) {
	finished := wait.For(ctx, l.done)

	q.mu.Lock()
	defer q.mu.Unlock()
	q.callers--
	if finished {
		return l.result, l.err
	}
	q.queue = slices.DeleteFunc(q.queue, func(other *queuedLoad) bool { return other == l })
	return nil, ctx.Err()
}

// schedule makes sure that the queued loads will be sent. The caller holds the lock.
func (q *loadQueue) schedule() {
	switch {
	case len(q.queue) == 0 || q.gathering:
	case q.requests < fewRequests || len(q.queue) >= api.MaxLoads:
		q.startSender()
	case !q.delayed:
		q.delayed = true
		if q.delay == nil {
			q.delay = time.AfterFunc(requestDelay, q.endDelay)
		} else {
			q.delay.Reset(requestDelay)
		}
	}
}

func (q *loadQueue) endDelay() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.delayed = false
	if len(q.queue) > 0 && !q.gathering {
		q.startSender()
	}
}

// startSender starts a sender, unless there are too many requests. The caller holds the lock.
func (q *loadQueue) startSender() {
	if q.requests < maxRequests {
		q.requests++
		q.gathering = true
		go q.send()
	}
}

// send makes requests for queued loads, until there are none or another sender is about to take them.
func (q *loadQueue) send() {
	for {
		runtime.Gosched() // the callers that have just got their results may have further loads
		loads := q.take()
		if len(loads) == 0 {
			return
		}

		requests := make([]*api.TopicLoad, len(loads))
		for i, l := range loads {
			requests[i] = l.request
		}
		results, err := q.exchange(context.Background(), requests)

		again := q.gatherAgain()
		for i, l := range loads {
			l.err = err
			if err == nil {
				l.result = results[i]
			}
			close(l.done)
		}
		if !again {
			return
		}
	}
}

// take returns the loads for the request of the gathering sender. If there are none, that sender must end.
func (q *loadQueue) take() []*queuedLoad {
	q.mu.Lock()
	defer q.mu.Unlock()

	n := min(len(q.queue), api.MaxLoads)
	loads := slices.Clone(q.queue[:n])
	q.queue = slices.Delete(q.queue, 0, n)
	if n == 0 {
		q.requests--
	}

	q.gathering = false
	if q.delayed {
		q.delayed = false
		q.delay.Stop()
	}
	q.schedule()
	return loads
}

// gatherAgain reports whether a sender whose request has ended should make another one.
func (q *loadQueue) gatherAgain() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.gathering {
		q.requests--
		return false
	}
	q.gathering = true
	return true
}

// exchange makes a request, and returns a result for each load.
func (q *loadQueue) exchange(ctx context.Context, loads []*api.TopicLoad) ([]*api.LoadResult, error) {
	for {
		s := q.takeStream()
		wasIdle := s.ClientStream != nil
		results, sent, err := s.exchange(ctx, q.link, loads)
		if err == nil {
			q.putStream(s)
			return results, nil
		}

		s.cancel()
		switch {
		case ctx.Err() != nil:
			return nil, ctx.Err()
		case wasIdle && !sent && err != errStalled: // the stream had ended before, so its error may be outdated
		default:
			return nil, q.failed(err)
		}
	}
}

func (s *loadStream) exchange(
	ctx context.Context, to *link, loads []*api.TopicLoad,
) (_ []*api.LoadResult, sent bool, err error) {
	if ctx.Done() != nil {
		stop := context.AfterFunc(ctx, s.cancel)
		defer func() {
			if !stop() { // the next request must not find the stream before that cancellation has happened
				s.cancel()
			}
		}()
	}
	if s.ClientStream == nil {
		s.ClientStream, err = api.NewMessagesClient(to).LoadMany(s.ctx)
		if err != nil {
			return nil, false, err
		}
	}

	err = s.SendMsg(&api.LoadManyRequest{Loads: loads})
	sent = err == nil
	var response api.LoadManyResponse
	if sent || err == io.EOF { // after io.EOF, RecvMsg says why
		err = s.RecvMsg(&response)
	}

	if err == io.EOF || (err == nil && len(response.Results) != len(loads)) {
		err = status.Error(codes.Unavailable, "the node hasn't answered all loads of a request")
	}
	return response.Results, sent, err
}

// failed returns the error for the loads of a request that has failed.
func (q *loadQueue) failed(err error) error {
	q.mu.Lock()
	defer q.mu.Unlock()

	// A proxy may not pass the method on, and a user token has no right to it.
	if code := status.Code(err); code == codes.Unimplemented || code == codes.PermissionDenied {
		q.refusedAt = time.Now()
		err = errNeedsOwnCall
	}

	// The queued loads must not wait for a new connection to a node that has just failed.
	for _, l := range q.queue {
		l.err = err
		close(l.done)
	}
	q.queue = nil
	return err
}

// takeStream returns an idle stream, or a new one.
func (q *loadQueue) takeStream() *loadStream {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.idle) > 0 {
		s := q.idle[len(q.idle)-1]
		q.idle = q.idle[:len(q.idle)-1]
		if s.ctx.Err() == nil {
			return s
		}
	}

	s := new(loadStream)
	s.ctx, s.cancel = context.WithCancel(withToken(q.link.nodes.client.ctx, q.token))
	time.AfterFunc(streamLifetime, func() { q.expire(s) })
	return s
}

func (q *loadQueue) putStream(s *loadStream) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if s.expired {
		s.cancel()
	} else {
		q.idle = append(q.idle, s)
	}
}

// expire ends a stream as soon as it is idle.
func (q *loadQueue) expire(s *loadStream) {
	q.mu.Lock()
	defer q.mu.Unlock()
	s.expired = true
	if i := slices.Index(q.idle, s); i >= 0 {
		q.idle = slices.Delete(q.idle, i, i+1)
		s.cancel()
	}
}

// closeIdle ends all idle streams. The caller holds the lock.
func (q *loadQueue) closeIdle() {
	for _, s := range q.idle {
		s.cancel()
	}
	q.idle = nil
}
