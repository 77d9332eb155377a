package client

import (
	"context"
	"crypto/rand"

	"chorale/api"
)

// Two publishers with the same producer ID, such as a paused program and its replacement, would send different messages
// under the same numbers. So each opens a higher instance of the producer before it sends anything. That fences the
// earlier instances: the cluster refuses their batches from then on. raftfsm/DESIGN.md has the reasons.

// NamedProducer returns the ID for a producer name, which must have 1 to 255 printable ASCII characters and no spaces.
// The HTTP API, the Python client and the command line derive the same ID from the name. The error is ErrInvalid.
func NamedProducer(name string) (ProducerID, error) {
	id, err := api.NamedProducer(name)
	if err != nil {
		return ProducerID{}, invalid{err}
	}
	return id, nil
}

// Open takes over the producer now, instead of with the first message. It returns the last number that earlier
// publishers have used. That number is final, because they are fenced: the cluster refuses whatever they still have in
// flight. A standby calls Open before it reads the state that it continues from.
//
// Later calls return the same number. If PublisherOptions.Producer isn't set, there is nothing to take over, and Open
// returns 0. The error is that of the context, or the one that ended the publisher.
func (p *Publisher) Open(ctx context.Context) (last uint64, err error) {
	p.mu.Lock()
	p.opening = true
	p.mu.Unlock()
	p.wake.Notify()

	select {
	case <-p.opened:
	case <-p.ended:
	case <-ctx.Done():
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.isOpen():
		return p.inherited, nil
	case ctx.Err() != nil:
		return 0, p.waits.explain(ctx.Err())
	}
	return 0, p.over()
}

func (p *Publisher) isOpen() bool {
	select {
	case <-p.opened:
		return true
	default:
		return false
	}
}

// takeOver opens a new instance of the producer, and numbers the accepted atomic batches. It chooses the instance only
// once. So it's safe to repeat after a failure, and an attempt that arrives late can't fence this publisher. Once
// any attempt has arrived, the others can't fence a successor either.
func (p *Publisher) takeOver(ctx context.Context, n *node) error {
	id := p.options.Producer[:]
	if p.requested == 0 {
		now, err := n.stream.GetProducer(ctx, &api.GetProducerRequest{ProducerId: id})
		if err != nil {
			return err
		}
		p.requested = api.NextInstance(now.Instance)
	}

	r, err := n.stream.OpenProducer(ctx, &api.OpenProducerRequest{ProducerId: id, Instance: p.requested})
	if err != nil {
		return err
	}
	p.waits.serve(n.address)

	p.mu.Lock()
	defer p.mu.Unlock()
	p.instance = p.requested
	p.inherited = r.LastNumber

	first := p.options.FirstNumber
	if first == 0 {
		first = r.LastNumber + 1
	}
	p.renumber(first)
	close(p.opened)
	return nil
}

// renew gives the publisher a new random producer ID. The caller must know that none of the undecided atomic batches
// can be stored under the old producer.
//
// That lets a publisher continue if the cluster has forgotten its producer, or if an invalid atomic batch has left a
// gap in the numbers. An atomic batch is undecided until it is stored, or refused for good.
func (p *Publisher) renew() {
	p.mu.Lock()
	defer p.mu.Unlock()
	rand.Read(p.producer[:])
	p.renumber(1)
}

// renumber encodes all undecided atomic batches again, for the current producer and instance. The caller holds the
// lock.
func (p *Publisher) renumber(next uint64) {
	if len(p.open.atomicBatches) > 0 {
		p.closeOpen()
	}

	for i, b := range p.queue {
		p.queue[i] = b.split(1, next, p.producer, p.instance)[0]
		p.queue[i].uncertain = false
		next += uint64(len(b.atomicBatches))
	}
	p.open.first = next
}
