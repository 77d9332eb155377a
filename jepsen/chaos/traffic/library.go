package traffic

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strings"
	"time"

	"chorale/client"
	"chorale/jepsen/procs"
)

// giveUpAfter is how long clients retry. It is longer than any fault.
// A client must hide faults from its caller, so each error that it returns is a finding.
const giveUpAfter = 24 * time.Hour

// library is a client library: the Go client or the Python client. Publishers and readers do the same work with both.
type library interface {
	// describe names the nodes for the history, and says which library talks to them.
	describe(nodes []*procs.Node) string
	// roundsTimes reports whether the timestamps of deliveries are rounded down to microseconds.
	roundsTimes() bool
	// newProducer and subscribe each create a client that uses only the given nodes.
	newProducer(nodes []*procs.Node, o producerOptions) (producer, error)
	subscribe(ctx context.Context, nodes []*procs.Node, o subscribeOptions) (subscription, error)
}

type producerOptions struct {
	Name        string
	FirstNumber uint64
	maxPending  int // 0 means the library's default
}

// producer is a client with a publisher. It returns the errors of package client, even if it uses Python.
type producer interface {
	// publish sends one atomic batch, and returns a function that waits for the answer. It blocks while too many atomic
	// batches are unanswered. If ctx ends meanwhile, the atomic batch isn't sent, and its error wraps
	// client.ErrUnpublished.
	publish(ctx context.Context, messages []client.Message) (await func() (client.Ack, error))
	// get returns the last seq of a topic.
	get(ctx context.Context, topic string) (uint64, error)
	// flush waits until all atomic batches have an answer, or ctx ends.
	flush(ctx context.Context)
	// close drops the connections without waiting for the cluster. Unanswered atomic batches get an error.
	close()
}

type subscribeOptions struct {
	Filters   []string
	From      start
	UntilTip  bool
	onExpired func(client.Gap)
}

// start says where a subscription begins. At most one field is set. The zero value means the oldest message.
type start struct {
	Tip, Latest bool
	Last        uint64
	After       *uint64
	Time        time.Time `json:",omitzero"`
	Resume      *client.Position
}

// subscription has the methods of client.Subscription that a reader needs. Close also closes its client.
type subscription interface {
	Next(ctx context.Context) (client.Delivery, error)
	// Position is after the last message that Next has returned, because a session can end with any message.
	Position() client.Position
	Close()
}

// goLibrary is the Go client.
type goLibrary struct{ dialer Dialer }

func (l goLibrary) dial(nodes []*procs.Node) (*client.Client, error) {
	return l.dialer.Dial(apiAddresses(nodes)...)
}

func apiAddresses(nodes []*procs.Node) (addresses []string) {
	for _, n := range nodes {
		addresses = append(addresses, n.API)
	}
	return addresses
}

func (goLibrary) describe(nodes []*procs.Node) string { return namesOf(nodes) }

func namesOf(nodes []*procs.Node) string {
	var names []string
	for _, n := range nodes {
		names = append(names, n.Name)
	}
	return strings.Join(names, "/")
}

func (goLibrary) roundsTimes() bool { return false }

func (l goLibrary) newProducer(nodes []*procs.Node, o producerOptions) (producer, error) {
	c, err := l.dialer.dial(apiAddresses(nodes), giveUpAfter)
	if err != nil {
		return nil, err
	}

	// The same name gives the same ID, so the cluster recognizes the retries of a restarted publisher.
	sum := sha256.Sum256([]byte(o.Name))
	p, err := c.Publisher(client.PublisherOptions{
		Producer:    client.ProducerID(sum[:]),
		FirstNumber: o.FirstNumber,
		MaxMessages: o.maxPending,
		GiveUpAfter: giveUpAfter,
	})
	if err != nil {
		c.Close()
		return nil, err
	}
	return goProducer{c, p}, nil
}

type goProducer struct {
	client    *client.Client
	publisher *client.Publisher
}

func (p goProducer) publish(ctx context.Context, messages []client.Message) func() (client.Ack, error) {
	result := p.publisher.PublishAtomic(ctx, messages...)
	return func() (client.Ack, error) {
		ack, err := result.Wait(context.Background()) // closing the client ends the wait
		if err != nil && errors.Is(err, ctx.Err()) && !errors.Is(err, client.ErrUncertain) {
			err = fmt.Errorf("%w: %w", client.ErrUnpublished, err)
		}
		return ack, err
	}
}

func (p goProducer) get(ctx context.Context, topic string) (uint64, error) {
	d, err := p.client.Get(ctx, topic, client.GetOptions{})
	return d.Seq, err
}

func (p goProducer) flush(ctx context.Context) { _ = p.publisher.Flush(ctx) } // each atomic batch gets its own error

func (p goProducer) close() { p.client.Close() }

func (l goLibrary) subscribe(ctx context.Context, nodes []*procs.Node, o subscribeOptions) (subscription, error) {
	c, err := l.dial(nodes)
	if err != nil {
		return nil, err
	}

	options := client.SubscribeOptions{Filters: o.Filters, From: o.From.inGo(), OnExpired: o.onExpired}
	if o.UntilTip {
		options.Until = client.AtTip()
	}
	sub, err := c.Subscribe(ctx, options)
	if err != nil {
		c.Close()
		return nil, err
	}
	return &goSubscription{Subscription: sub, client: c, position: sub.Position()}, nil
}

func (s start) inGo() client.Start {
	switch {
	case s.Tip:
		return client.Tip()
	case s.Latest:
		return client.Latest()
	case s.Last > 0:
		return client.Last(s.Last)
	case s.After != nil:
		return client.AfterSeq(*s.After)
	case !s.Time.IsZero():
		return client.FromTime(s.Time)
	case s.Resume != nil:
		return client.Resume(*s.Resume)
	}
	return client.Start{}
}

type goSubscription struct {
	*client.Subscription
	client   *client.Client
	position client.Position
}

func (s *goSubscription) Next(ctx context.Context) (client.Delivery, error) {
	d, err := s.Subscription.Next(ctx)
	s.position = d.Position()
	if err != nil {
		s.position = s.Subscription.Position()
	}
	return d, err
}

func (s *goSubscription) Position() client.Position { return s.position }

func (s *goSubscription) Close() {
	s.Subscription.Close()
	s.client.Close()
}
