// Orders is a stateful service. It publishes one invoice for each order that is paid, and cancels orders that aren't
// paid in time. Start it three times: one instance is active, and the others take over if it fails.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"io"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"chorale/client"
	"chorale/client/machine"
)

// Event is the payload of a message in shop/orders/ID or shop/invoices/ID.
type Event struct {
	Type  string `json:"type"` // created, paid, cancelled or invoice
	Cents int    `json:"cents,omitempty"`
}

// Order is what the service knows about an order.
type Order struct {
	Status string // created, paid or cancelled
	Cents  int
}

// Shop is the state of the service.
type Shop struct {
	Orders    map[string]Order // by ID
	payWithin time.Duration
}

// Apply handles a message about an order, its timer, or its deletion.
func (s *Shop) Apply(e *machine.Event) {
	if e.Deleted != nil {
		for id := range s.Orders { // in any order, because this publishes nothing
			if e.Deleted.Matches("shop/orders/" + id) {
				delete(s.Orders, id)
				e.CancelTimer(id)
			}
		}
		return
	}
	if id := e.Timer; id != "" {
		s.Orders[id] = Order{Status: "cancelled", Cents: s.Orders[id].Cents}
		publish(e, "shop/orders/"+id, Event{Type: "cancelled"})
		return
	}
	id := strings.TrimPrefix(e.Topic, "shop/orders/")
	var in Event
	if err := json.Unmarshal(e.Payload, &in); err != nil {
		e.Publish(client.Message{Topic: "shop/invalid/" + id, Payload: e.Payload})
		return
	}
	switch order, known := s.Orders[id]; {
	case !known && in.Type == "created":
		s.Orders[id] = Order{Status: "created", Cents: in.Cents}
		e.SetTimer(id, e.Time.Add(s.payWithin))
	case order.Status == "created" && (in.Type == "paid" || in.Type == "cancelled"):
		s.Orders[id] = Order{Status: in.Type, Cents: order.Cents}
		e.CancelTimer(id)
		if in.Type == "paid" {
			publish(e, "shop/invoices/"+id, Event{Type: "invoice", Cents: order.Cents})
		}
	}
}

func publish(e *machine.Event, topic string, out Event) {
	payload, _ := json.Marshal(out) // can't fail for this type
	e.Publish(client.Message{Topic: topic, Payload: payload})
}

// Save writes the same bytes for the same orders, because encoding/json sorts the keys of a map.
func (s *Shop) Save(w io.Writer) error { return json.NewEncoder(w).Encode(s) }

// Load is the inverse of Save.
func (s *Shop) Load(r io.Reader) error { return json.NewDecoder(r).Decode(s) }

func newService(c *client.Client, payWithin, snapshotEvery time.Duration) (*machine.Service[*Shop], error) {
	newShop := func() *Shop { return &Shop{Orders: map[string]Order{}, payWithin: payWithin} }
	return machine.New(c, newShop, machine.Options{
		Name:          "shop/billing",
		Filters:       []string{"shop/orders/*"},
		Version:       "1",
		SnapshotEvery: snapshotEvery,
	})
}

func main() {
	payWithin := flag.Duration("pay-within", 30*time.Second, "time to pay an order; the same for all instances")
	snapshotEvery := flag.Duration("snapshot-every", 10*time.Second, "time between snapshots")
	flag.Parse()
	c, err := client.DialEnv(client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	service, err := newService(c, *payWithin, *snapshotEvery)
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := service.Run(ctx); err != nil {
		log.Fatal(err)
	}
}
