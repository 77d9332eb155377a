package traffic

import (
	"cmp"
	"context"
	"fmt"
	"io"

	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
)

// This file gives the Python clients the same interface as the Go client, so that both run the same workload. Each call
// goes to an interpreter, which is a Python process that runs driver.py.

// The modules of the two Python clients.
const (
	blockingModule = "chorale"
	asyncioModule  = "chorale.aio"
)

// pythonPending is the default limit on a Python producer's unanswered atomic batches. Python sends only the first of
// them.
const pythonPending = 10

// pythonLibrary is one of the Python clients. Each producer is a process of its own. Subscriptions reuse one process,
// so only one can be open at a time. Use it from one goroutine, and call close in the end.
type pythonLibrary struct {
	python *Python
	module string
	dialer Dialer
	reader *interpreter // nil until the first subscription
}

func (l *pythonLibrary) describe(nodes []*procs.Node) string {
	return fmt.Sprintf("%s (Python, %s)", namesOf(nodes), l.module)
}

func (*pythonLibrary) roundsTimes() bool { return true }

func (l *pythonLibrary) close() {
	if l.reader != nil {
		l.reader.kill()
	}
}

// dialOptions are the arguments of Driver.dial.
type dialOptions struct {
	Addresses   []string
	CA, Token   string
	GiveUpAfter float64 // seconds
}

func (l *pythonLibrary) dial(ctx context.Context, in *interpreter, nodes []*procs.Node) error {
	o := dialOptions{CA: l.dialer.CA, Token: l.dialer.Token, GiveUpAfter: giveUpAfter.Seconds()}
	for _, n := range nodes {
		o.Addresses = append(o.Addresses, n.HTTP)
	}
	return in.call(ctx, "dial", o, nil)
}

func (l *pythonLibrary) newProducer(nodes []*procs.Node, o producerOptions) (producer, error) {
	in, err := l.python.start(l.module)
	if err != nil {
		return nil, err
	}

	ctx := context.Background() // neither call waits for the cluster
	err = l.dial(ctx, in, nodes)
	if err == nil {
		err = in.call(ctx, "publisher", o, nil)
	}
	if err != nil {
		in.kill()
		return nil, err
	}

	p := &pythonProducer{
		in:       in,
		pending:  make(chan struct{}, cmp.Or(o.maxPending, pythonPending)),
		answered: make(chan struct{}),
	}
	close(p.answered)
	return p, nil
}

// pythonProducer queues atomic batches, because a Python publisher has only one in flight.
type pythonProducer struct {
	in       *interpreter
	pending  chan struct{} // has an element for each unanswered atomic batch
	answered chan struct{} // closed when the newest atomic batch has its answer
}

func (p *pythonProducer) publish(ctx context.Context, messages []client.Message) func() (client.Ack, error) {
	if !p.reserve(ctx) {
		return func() (client.Ack, error) {
			return client.Ack{}, fmt.Errorf("%w: %w", client.ErrUnpublished, ctx.Err())
		}
	}

	var result struct {
		Ack     client.Ack
		Refusal *client.ConditionError
	}
	var err error

	// Each call waits for the previous one, which keeps the batches in order.
	previous := p.answered
	answered := make(chan struct{})
	p.answered = answered
	go func() {
		<-previous
		err = p.in.call(context.Background(), "publish", messages, &result) // close ends the call
		<-p.pending
		close(answered)
	}()

	return func() (client.Ack, error) {
		<-answered
		if result.Refusal != nil {
			return client.Ack{}, result.Refusal
		}
		return result.Ack, err
	}
}

// reserve applies backpressure: it waits until the queue can take another atomic batch. Once it has returned false for
// a context, it always does so. Otherwise a later batch could take the number of one that wasn't sent.
func (p *pythonProducer) reserve(ctx context.Context) bool {
	if ctx.Err() != nil {
		return false
	}
	select {
	case p.pending <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

func (p *pythonProducer) get(ctx context.Context, topic string) (seq uint64, err error) {
	if !wait.For(ctx, p.answered) {
		return 0, ctx.Err()
	}
	err = p.in.call(ctx, "get", topic, &seq)
	return seq, err
}

func (p *pythonProducer) flush(ctx context.Context) { wait.For(ctx, p.answered) }

func (p *pythonProducer) close() { p.in.kill() }

// subscribe keeps its process for the next subscription, unless ctx ends during a call. So all subscriptions must use
// the same context.
func (l *pythonLibrary) subscribe(ctx context.Context, nodes []*procs.Node, o subscribeOptions) (subscription, error) {
	if l.reader == nil {
		in, err := l.python.start(l.module)
		if err != nil {
			return nil, err
		}
		l.reader = in
	}

	if err := l.dial(ctx, l.reader, nodes); err != nil {
		return nil, err
	}
	s := &pythonSubscription{in: l.reader, onExpired: o.onExpired}
	if err := s.in.call(ctx, "subscribe", o, &s.position); err != nil {
		return nil, err
	}
	return s, nil
}

type pythonSubscription struct {
	in        *interpreter
	onExpired func(client.Gap)
	position  client.Position // from the last reply, because the process may be killed during a call
}

func (s *pythonSubscription) Next(ctx context.Context) (client.Delivery, error) {
	var result struct {
		Expired  []client.Gap
		Delivery *client.Delivery // nil at the end
		Position client.Position
	}
	if err := s.in.call(ctx, "next", nil, &result); err != nil {
		return client.Delivery{}, err
	}

	for _, gap := range result.Expired {
		s.onExpired(gap)
	}
	s.position = result.Position
	if result.Delivery == nil {
		return client.Delivery{}, io.EOF
	}
	return *result.Delivery, nil
}

func (s *pythonSubscription) Position() client.Position { return s.position }

func (s *pythonSubscription) Close() {
	_ = s.in.call(context.Background(), "close", nil, nil) // if the process has ended, the next call says so
}
