package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/wait"
)

const (
	// The publishers send a few messages at a time, because each sync costs processor time.
	ticksPerSecond = 5
	tickEvery      = time.Second / ticksPerSecond
	livePerTick    = 4

	// All live messages have this header. Without it, MQTT would deliver them with QoS 1, which allows repeats.
	qosHeader = "mqtt-qos"

	visitTopics    = "long/visits/"
	priceTopics    = "long/prices/"
	largeTopics    = "long/large/"
	customerTopics = "long/customers/"
)

// publishTicks publishes atomic groups until ctx ends. It calls acked with the seq of each group's last message.
func (r *rig) publishTicks(ctx context.Context, token string, next func() []client.Message, acked func(uint64)) error {
	c, err := r.dial(r.cluster, r.tokens[token])
	if err != nil {
		return err
	}
	defer c.Close()
	p, err := c.Publisher(client.PublisherOptions{GiveUpAfter: patience})
	if err != nil {
		return err
	}
	for tick := time.Tick(tickEvery); wait.For(ctx, tick); {
		unit, began := next(), time.Now()
		ack, err := p.PublishAtomic(r.alive, unit...).Wait(r.alive)
		if err != nil {
			return err
		}
		r.sampler.acknowledged(time.Since(began))
		acked(ack.Seq + uint64(len(unit)) - 1)
	}
	return p.Close(r.alive)
}

// planted maps the numbers of the Go publisher to those that it sends with -plant.
var planted = map[uint64][]uint64{10: {}, 20: {20, 20}, 30: {31}, 31: {30}}

func (r *rig) publishGo(ctx context.Context) error {
	var last uint64
	return r.publishTicks(ctx, "go", func() (unit []client.Message) {
		headers := []client.Header{{Key: qosHeader, Value: []byte("2")}, {Key: groupHeader, Value: fmt.Append(nil, last)}}
		// Some groups are larger than a response of a subscription. The mirror must not divide them.
		if r.faulty.Load() && last%(25*livePerTick) == 0 {
			for i := range 100 {
				large := client.Message{Topic: fmt.Sprint(largeTopics, i), Headers: headers, Payload: make([]byte, 6000)}
				unit = append(unit, large)
			}
		}
		for range livePerTick {
			last++
			send, wrong := planted[last]
			if !wrong || !r.plant {
				send = []uint64{last}
			}
			for _, n := range send {
				unit = append(unit, client.Message{
					Topic: topicOf(liveTopics, "go", n), Payload: payloadOf("go", n, liveBytes), Headers: headers,
				})
			}
		}
		return append(unit, client.Message{Topic: fmt.Sprint(priceTopics, rand.IntN(100)), Payload: fmt.Append(nil, last)})
	}, func(uint64) { r.ledger.acknowledge("go", last) })
}

func (r *rig) publishBulk(ctx context.Context) error {
	var last uint64
	sources, began, perSecond := bulkNames(), time.Now(), float64(r.plan.rate)/bulkSources
	return r.publishTicks(ctx, "bulk", func() (unit []client.Message) {
		// The rate must not depend on the latency. Otherwise, a machine that gets faster would look like a leak.
		due := time.Since(began).Seconds()*perSecond - float64(last)
		for range int(max(1, min(due, 2*perSecond))) {
			last++
			for _, s := range sources {
				unit = append(unit, client.Message{Topic: topicOf(bulkTopics, s, last), Payload: payloadOf(s, last, bulkBytes)})
			}
		}
		return unit
	}, func(seq uint64) {
		for _, s := range sources {
			r.ledger.acknowledge(s, last)
		}
		r.marks.add(mark{time.Now(), seq, last}, r.Retention*2/3)
	})
}

// mark is a place in the stream: the messages of each bulk source up to number have a seq up to seq.
type mark struct {
	at          time.Time
	seq, number uint64
}

// marks are the places from which clients recover. Safe for concurrent use.
type marks struct {
	mu   sync.Mutex
	list []mark
}

func (m *marks) add(latest mark, maxAge time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.list = append(m.list, latest)
	for latest.at.Sub(m.list[0].at) > maxAge {
		m.list = m.list[1:]
	}
}

func (m *marks) random() mark {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.list) == 0 {
		return mark{}
	}
	return m.list[rand.IntN(len(m.list))]
}

// recover reads one bulk source from a random place in the past up to the tip.
func (r *rig) recover(ctx context.Context, i int) error {
	c, err := r.dial(r.cluster, r.tokens["visitor"])
	if err != nil {
		return err
	}
	defer c.Close()
	source, from, acked := bulkNames()[i%bulkSources], r.marks.random(), r.ledger.acknowledged()
	t := newTally("recovery")
	t.expect(source, from.number)
	o := client.SubscribeOptions{
		Filters: []string{bulkTopics + source + "/**"}, From: client.AfterSeq(from.seq), Until: client.AtTip(),
		Compress: i%10 == 0,
	}
	if err := each(ctx, c, o, func(d client.Delivery) { t.add(d.Payload) }); err != nil {
		return err
	}
	got := t.count(acked)
	if got.wrong()+got.Behind > 0 {
		r.note(kindWrong, "recovery", fmt.Sprintf("%s after seq %d: %v", source, from.seq, got), r.now())
	}
	r.did("recovered message", int(got.Received))
	return nil
}

// each passes the messages of a subscription to handle.
func each(ctx context.Context, c *client.Client, o client.SubscribeOptions, handle func(client.Delivery)) error {
	s, err := c.Subscribe(ctx, o)
	if err != nil {
		return err
	}
	defer s.Close()
	for d, err := range s.Messages(ctx) {
		if err != nil {
			return err
		}
		handle(d)
	}
	return nil
}

func (r *rig) readGo(ctx context.Context, filter string, t *tally) error {
	c, err := r.dial(r.cluster, r.tokens["go"])
	if err != nil {
		return err
	}
	defer c.Close()
	return each(ctx, c, client.SubscribeOptions{Filters: []string{filter}}, func(d client.Delivery) {
		t.add(d.Payload)
		// Each live source has a token of its name.
		rest, live := strings.CutPrefix(d.Topic, liveTopics)
		source, _, _ := strings.Cut(rest, "/")
		if live && !strings.HasSuffix(d.Publisher(), ":"+source) {
			r.note(kindWrong, "the Go reader", fmt.Sprintf("%s has the publisher %q", d.Topic, d.Publisher()), r.now())
		}
	})
}

// visit is a client that connects, writes to a new topic, reads that back, and leaves. Some visitors get a token of
// their own, and some a group.
func (r *rig) visit(ctx context.Context, i int) (err error) {
	secret, name := r.tokens["visitor"], fmt.Sprint(visitTopics, "go/", i)
	if i%10 == 0 {
		own, token := []string{visitTopics + "**"}, fmt.Sprint("visitor", i)
		o := admin.TokenOptions{Rights: admin.Rights{Publish: own, Subscribe: own}, TTL: 2 * patience}
		if secret, err = admin.New(r.operator).CreateToken(ctx, token, o); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, admin.New(r.operator).RevokeToken(ctx, token)) }()
	}
	c, err := r.dial(r.cluster, secret)
	if err != nil {
		return err
	}
	defer c.Close()
	if i%30 == 5 {
		group := client.GroupOptions{Name: name + "/group", Filters: []string{name + "/none"}, From: client.Tip()}
		if _, err := c.CreateGroup(ctx, group); err != nil {
			return err
		}
		defer func() {
			_, failed := c.DeleteGroup(ctx, group.Name)
			err = errors.Join(err, failed)
		}()
	}
	return r.writeAndRead(ctx, c, name)
}

// publish stores a message with a new publisher, and returns its seq.
func publish(ctx context.Context, c *client.Client, o client.PublisherOptions, m client.Message) (uint64, error) {
	p, err := c.Publisher(o)
	if err != nil {
		return 0, err
	}
	ack, err := p.Publish(ctx, m).Wait(ctx)
	return ack.Seq, errors.Join(err, p.Close(ctx))
}

func (r *rig) writeAndRead(ctx context.Context, c *client.Client, topic string) error {
	seq, err := publish(ctx, c, client.PublisherOptions{}, client.Message{Topic: topic, Payload: []byte(topic)})
	if err != nil {
		return err
	}
	var got []string
	o := client.SubscribeOptions{Filters: []string{topic}, From: client.AfterSeq(seq - 1), Until: client.AtTip()}
	if err := each(ctx, c, o, func(d client.Delivery) { got = append(got, string(d.Payload)) }); err != nil {
		return err
	}
	if !slices.Equal(got, []string{topic}) {
		r.note(kindWrong, "visit", fmt.Sprintf("%s has the messages %q", topic, got), r.now())
	}
	return nil
}
