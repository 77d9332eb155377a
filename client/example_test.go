package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	"chorale/client"
)

func Example() {
	ctx := context.Background()
	c, err := client.Dial([]string{"localhost:7070", "localhost:7080", "localhost:7090"}, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	p, err := c.Publisher(client.PublisherOptions{})
	if err != nil {
		log.Fatal(err)
	}
	p.Publish(ctx, client.Message{Topic: "app/orders/created", Payload: []byte("order 1")})
	if err := p.Close(ctx); err != nil {
		log.Fatal(err)
	}

	s, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"app/orders/**"}, Until: client.AtTip()})
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close()
	for m, err := range s.Messages(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%d %s %s\n", m.Seq, m.Topic, m.Payload)
	}
}

// With TLS, and a certificate of its own for mutual TLS.
func ExampleDial_tls() {
	config, err := client.TLSFiles{CA: "ca.crt", Cert: "client.crt", Key: "client.key"}.Config()
	if err != nil {
		log.Fatal(err)
	}
	c, err := client.Dial([]string{"node1.example:7070"}, client.Options{TLS: config})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
}

// Futures: many messages are under way; each outcome is asked for later.
func ExamplePublisher_Publish() {
	var p *client.Publisher // from Client.Publisher
	ctx := context.Background()
	var results []*client.Result
	for i := range 1000 {
		results = append(results, p.Publish(ctx, client.Message{Topic: "app/ticks", Payload: fmt.Append(nil, i)}))
	}
	for i, r := range results {
		ack, err := r.Wait(ctx)
		switch {
		case errors.Is(err, client.ErrUncertain):
			fmt.Println(i, "may be stored: it was sent and never answered")
		case err != nil:
			fmt.Println(i, "is not stored:", err)
		default:
			fmt.Println(i, "has seq", ack.Seq)
		}
	}
}

// Optimistic concurrency: write only if there is no newer message.
func ExampleConditionError() {
	var p *client.Publisher // from Client.Publisher
	ctx := context.Background()
	last := uint64(17) // seq of the topic's message that the decision is based on
	_, err := p.Publish(ctx, client.Message{
		Topic: "accounts/4711", Payload: []byte("balance 50"), ExpectedLastSeq: &last,
	}).Wait(ctx)
	if refused := new(client.ConditionError); errors.As(err, &refused) {
		fmt.Println("read again: the account changed with seq", refused.LastSeq)
	}
}

// A course has ten seats. The program enrolls a student only if nobody else has enrolled since it counted them.
func ExampleChangedError() {
	var c *client.Client    // from Dial
	var p *client.Publisher // from Client.Publisher
	ctx := context.Background()
	filters := []string{"enrolled/go/*"}
	for {
		s, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: filters, From: client.First(), Until: client.AtTip()})
		if err != nil {
			log.Fatal(err)
		}
		taken := 0
		for _, err = s.Next(ctx); err == nil; _, err = s.Next(ctx) {
			taken++
		}
		read := &client.Unchanged{Filters: filters, Since: s.Position().Seq()}
		s.Close()
		if !errors.Is(err, io.EOF) {
			log.Fatal(err)
		}
		if taken >= 10 {
			fmt.Println("the course is full")
			return
		}
		_, err = p.Publish(ctx, client.Message{Topic: "enrolled/go/alice", Unchanged: read}).Wait(ctx)
		if _, again := errors.AsType[*client.ChangedError](err); !again {
			fmt.Println("enrolled:", err == nil)
			return
		}
	}
}

// Two topics change together or not at all.
func ExamplePublisher_PublishAtomic() {
	var p *client.Publisher // from Client.Publisher
	ctx := context.Background()
	ack, err := p.PublishAtomic(ctx,
		client.Message{Topic: "accounts/1", Payload: []byte("-10")},
		client.Message{Topic: "accounts/2", Payload: []byte("+10")},
	).Wait(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("stored as", ack.Seq, "and", ack.Seq+1)
}

// A program that copies something into the stream and continues after a crash: the
// number of a message is its place in the source, so nothing is stored twice.
func ExamplePublisher_Open() {
	var c *client.Client // from Dial
	ctx := context.Background()
	id, err := client.NamedProducer("importer") // of this source, for ever
	if err != nil {
		log.Fatal(err)
	}
	p, err := c.Publisher(client.PublisherOptions{Producer: id})
	if err != nil {
		log.Fatal(err)
	}
	last, err := p.Open(ctx) // an earlier run can store nothing after this
	if err != nil {
		log.Fatal(err)
	}
	lines := []string{"the", "source"}
	for _, line := range lines[last:] {
		p.Publish(ctx, client.Message{Topic: "import/lines", Payload: []byte(line)})
	}
	if err := p.Close(ctx); err != nil {
		log.Fatal(err)
	}
}

// A position in a file: after a crash or a move to another machine, the next run skips no message. It gets those again
// that were handled since the last save. The timer also saves while no message arrives, which prevents a false gap.
func ExampleResume() {
	ctx := context.Background()
	c, err := client.Dial([]string{"localhost:7070"}, client.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	o := client.SubscribeOptions{Filters: []string{"app/**"}, From: client.First()}
	if text, err := os.ReadFile("position"); err == nil {
		var at client.Position
		if err := at.UnmarshalText(text); err != nil {
			log.Fatal(err)
		}
		o.From = client.Resume(at)
	}
	s, err := c.Subscribe(ctx, o)
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close()

	go func() {
		for range time.Tick(time.Second) { // the position never includes the message that is being handled
			if err := os.WriteFile("position.new", []byte(s.Position().String()), 0o644); err != nil {
				log.Fatal(err)
			}
			if err := os.Rename("position.new", "position"); err != nil { // atomic
				log.Fatal(err)
			}
		}
	}()

	for m, err := range s.Messages(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(m.Seq) // handle the message
	}
}

// The last two hours of a subtree, batch by batch and without copying.
func ExampleSubscription_NextBatch() {
	var c *client.Client // from Dial
	ctx := context.Background()
	s, err := c.Subscribe(ctx, client.SubscribeOptions{
		Filters: []string{"metrics/**"}, From: client.FromTime(time.Now().Add(-2 * time.Hour)), Until: client.AtTip(),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer s.Close()
	bytes := map[string]int{}
	for {
		b, err := s.NextBatch(ctx)
		if err != nil {
			break // io.EOF at the end
		}
		for m := range b.All() {
			bytes[m.Topic] += len(m.Payload)
		}
		b.Release()
	}
	fmt.Println(len(bytes), "topics")
}
