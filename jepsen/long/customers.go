package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync/atomic"
	"time"

	"chorale/client/admin"
	"chorale/internal/wait"
	"chorale/jepsen/devices"
	"chorale/jepsen/remains"
	"chorale/node/mqtt/packet"
)

const (
	// marker is in the topics and payloads of all customers, and of nothing else.
	marker = "QZ-erased"
	// present is how many customers aren't erased yet.
	present = 10
	orders  = customerTopics + "*/orders"
)

// customers come, and are soon erased. Meanwhile, a group, a service, the mirror and MQTT make copies of their data.
type customers struct {
	list        []customer    // the oldest first; for one goroutine at a time
	lastErasure atomic.Uint64 // its number
}

type customer struct {
	root   string
	device *devices.Conn // with a will, or nil
}

// serveCustomer lets a new customer order, and erases old ones. Every fifth customer also has a device.
func (r *rig) serveCustomer(ctx context.Context, i int) error {
	if err := r.eraseAllBut(ctx, present); err != nil {
		return err
	}
	r.customers.list = append(r.customers.list, customer{root: fmt.Sprint(customerTopics, i, "-", marker)})
	c := &r.customers.list[len(r.customers.list)-1]
	if err := r.writeAndRead(ctx, r.operator, c.root+"/orders"); err != nil || i%5 != 0 {
		return err
	}
	will := &packet.Will{Topic: c.root + "/device", Payload: []byte(marker), Retain: true}
	hello := &packet.Connect{Version: packet.V311, ClientID: fmt.Sprint("customer", i), CleanStart: true, Will: will}
	var err error
	c.device, _, err = r.connectMQTT(ctx, i, hello)
	if err != nil {
		return err
	}
	state := &packet.Publish{QoS: 1, ID: 1, Retain: true, Topic: will.Topic, Payload: will.Payload}
	return exchange(c.device, state, packet.TypePuback)
}

// eraseAllBut erases the oldest customers, until the given number is left.
func (r *rig) eraseAllBut(ctx context.Context, left int) error {
	for ; len(r.customers.list) > left; r.customers.list = r.customers.list[1:] {
		c := r.customers.list[0]
		d, err := admin.New(r.operator).Erase(ctx, c.root+"/**")
		if err != nil {
			return err
		}
		r.customers.lastErasure.Store(d.Erasure)
		r.did("erased customer", 1)
		if c.device != nil {
			c.device.Close() // its will must not appear
		}
	}
	return nil
}

// finishErasures stands for the day that passes between two batches. It asks only the source, whose "done" must cover
// the mirror's target.
func (r *rig) finishErasures(ctx context.Context, _ int) error {
	if !wait.Until(ctx, retryEvery, func() bool { return r.customers.lastErasure.Load() > 0 }) {
		return errors.New("no customer was erased")
	}
	target, err := r.dial(r.target, r.tokens["target"])
	if err != nil {
		return err
	}
	defer target.Close()
	last, began := r.customers.lastErasure.Load(), time.Now()
	return wait.Retry(ctx, time.Second, func() error {
		batch, err := admin.New(r.operator).Erasure(ctx, last)
		if err != nil {
			return err
		}
		if batch.State == admin.ErasureDone && len(batch.Holds) == 0 {
			r.say("the erasures up to %d are done after %v", last, time.Since(began).Round(time.Second))
			return nil
		}
		if batch.State == admin.ErasureWaiting {
			err = admin.New(r.operator).BeginErasures(ctx)
		}
		return errors.Join(fmt.Errorf("the erasure isn't done: %+v", batch), err, admin.New(target).BeginErasures(ctx))
	})
}

// eraseEverybody erases the remaining customers. Afterwards, no file may have a trace of any customer.
func (r *rig) eraseEverybody(ctx context.Context) error {
	if err := wait.Retry(ctx, time.Second, func() error { return r.serveCustomer(ctx, 0) }); err != nil {
		return err
	}
	if err := wait.Retry(ctx, time.Second, func() error {
		for _, dir := range []string{r.cluster.Nodes[0].Dir, r.target.Nodes[0].Dir} {
			if len(remains.Find(remains.Dir(dir), ".", marker)) == 0 {
				return fmt.Errorf("%s has no customer before the erasure, so the search proves nothing", dir)
			}
		}
		return nil
	}); err != nil {
		return err
	}
	if err := r.eraseAllBut(ctx, 0); err != nil {
		return err
	}
	if err := r.finishErasures(ctx, 0); err != nil {
		return err
	}
	var found []string
	for _, dir := range []string{"main", "target", "s3"} {
		found = append(found, remains.Find(remains.Dir(r.data), dir, marker)...)
	}
	for _, n := range append(r.someNodes(3), r.target.Nodes...) {
		log, err := n.Log()
		if err != nil {
			return err
		}
		if remains.Has(log, marker) {
			found = append(found, filepath.Base(n.LogFile))
		}
	}
	if len(found) > 0 {
		return fmt.Errorf("these files have an erased customer: %s", found)
	}
	return nil
}
