//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"

	"chorale/client"
	"chorale/jepsen/chaos/admin"
	"chorale/jepsen/chaos/testbed"
)

const (
	// A rollback loses futureMessages messages on futureTopic.
	futureTopic    = "future"
	futureMessages = 50
)

// A rollback gives old seqs to new messages, so a reader that resumed by seq alone would silently skip them. Its
// position's epoch must prevent that. The fault is Fatal: it destroys acknowledged messages, so each run reports that
// loss, and "random all" leaves the fault out.
func init() {
	register(Fault{
		Name:    "rollback",
		Summary: "restore older copies of all data directories",
		Details: "All nodes are killed and copied. They then serve only one client, which publishes and reads. " +
			"Afterwards, the copies replace the directories. That client must get an error when it resumes, " +
			"even after the stream has grown past its position. " +
			"The other clients only see an outage, so all invariants must hold for them.",
		Fatal:  true,
		Needs:  testbed.Hosts,
		Alone:  true,
		Inject: rollback,
	})
}

func rollback(ctx context.Context, e *Event) error {
	// restart kills all nodes, calls edit, and starts them again.
	restart := func(edit func() error) error {
		nodes := e.Cluster.Nodes
		return errors.Join(testbed.Each(nodes, (*testbed.Node).Kill), edit(), testbed.Each(nodes, (*testbed.Node).Start))
	}

	// Copy the directories, and publish the "future": the messages that the rollback will lose. The APIs are hidden
	// on other ports meanwhile, so that the ordinary traffic never sees those messages.
	var addresses []string
	var unhide func() error
	var position client.Position
	err := restart(func() (err error) {
		addresses, unhide, err = e.Cluster.Hide()
		return errors.Join(err, e.editAll(saveCopy))
	})
	if err == nil {
		position, err = e.writeFuture(ctx, addresses)
	}

	// Roll back. The subscriber's position is now beyond the end of the stream.
	if err = e.waitThen(func() error { return restart(func() error { return e.editAll(restoreCopy) }) }, err); err == nil {
		err = e.checkPast(ctx, addresses, position)
	}
	if err = errors.Join(err, restart(unhide)); err != nil {
		return err
	}

	// Let other messages take the lost seqs. The position then looks valid, but must still be refused.
	err = admin.Eventually(ctx, func() error {
		end, err := endOf(ctx, e.Cluster.Client)
		if err == nil && end < position.Seq() {
			return errors.Join(errors.New("the stream hasn't reached the lost position"), e.Traffic.Probe(ctx)) // let it grow
		}
		return err
	})
	if err != nil {
		return err
	}
	return e.checkRefused(ctx, e.Cluster.Client, position, "now belongs to another message")
}

// writeFuture publishes the messages that will be lost, and returns the position of a subscriber that has read them.
func (e *Event) writeFuture(ctx context.Context, addresses []string) (client.Position, error) {
	c, err := e.Cluster.Dialer.Dial(addresses...)
	if err != nil {
		return client.Position{}, err
	}
	defer c.Close()

	p, err := c.Publisher(client.PublisherOptions{})
	if err != nil {
		return client.Position{}, err
	}
	for range futureMessages {
		p.PublishAtomic(ctx, client.Message{Topic: futureTopic})
	}
	if err := p.Flush(ctx); err != nil {
		return client.Position{}, err
	}

	sub, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{futureTopic}})
	if err != nil {
		return client.Position{}, err
	}
	defer sub.Close()
	var last client.Delivery
	for i := 0; i < futureMessages && err == nil; i++ {
		last, err = sub.Next(ctx)
	}
	return last.Position(), err
}

// checkPast checks that a subscriber can't resume at a lost position. Call it before the stream grows again.
func (e *Event) checkPast(ctx context.Context, addresses []string, position client.Position) error {
	c, err := e.Cluster.Dialer.Dial(addresses...)
	if err != nil {
		return err
	}
	defer c.Close()

	end, err := endOf(ctx, c)
	if err != nil {
		return err
	}
	if end >= position.Seq() { // many publishes had no answer when the nodes were copied
		return fmt.Errorf("%w: the stream is as long as before", ErrNoEffect)
	}

	e.Foundf("durable", "%d acknowledged messages are lost: the stream went back from seq %d to %d",
		futureMessages, position.Seq(), end)
	return e.checkRefused(ctx, c, position, "is beyond the end of the stream")
}

// endOf returns the last seq of the stream.
func endOf(ctx context.Context, c *client.Client) (uint64, error) {
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{futureTopic}, From: client.Tip()})
	if err != nil {
		return 0, err
	}
	defer sub.Close()
	return sub.Position().Seq(), nil
}

// checkRefused checks that a subscriber can't resume at a position. The text says what is wrong
// with the position's seq.
func (e *Event) checkRefused(ctx context.Context, c *client.Client, position client.Position, text string) error {
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{From: client.Resume(position)})
	switch {
	case err == nil:
		sub.Close()
		e.Foundf("reads", "a subscriber resumed without an error after seq %d, which %s", position.Seq(), text)
	case errors.Is(err, client.ErrOutOfRange):
		e.Notef("a subscriber can't resume after seq %d, which %s", position.Seq(), text)
	default:
		return err
	}
	return nil
}
