package main

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/wait"
)

// sweep makes the calls that the rest of the load lacks. They all use one client, so that their leaks add up.
func (r *rig) sweep(ctx context.Context, i int) error {
	c, topic := r.operator, fmt.Sprint(visitTopics, "sweep/", i)
	id, err := client.NamedProducer(topic)
	if err != nil {
		return err
	}
	m := client.Message{Topic: topic, ExpectedLastSeq: new(uint64(0))}
	first, began := client.PublisherOptions{Producer: id, FirstNumber: 1}, time.Now()
	seq, err := publish(ctx, c, first, m)
	if err != nil {
		return err
	}
	from := func(start client.Start) (seq uint64, err error) {
		o := client.SubscribeOptions{Filters: []string{topic}, From: start, Until: client.AtTip()}
		err = each(ctx, c, o, func(d client.Delivery) { seq += d.Seq })
		return seq, err
	}
	get := func(o client.GetOptions) (uint64, error) {
		d, err := c.Get(ctx, topic, o)
		return d.Seq, err
	}
	// Each of these calls must name the message, once.
	for name, call := range map[string]func() (uint64, error){
		"a restarted producer": func() (uint64, error) { return publish(ctx, c, first, m) },
		"a false condition": func() (uint64, error) {
			_, err := publish(ctx, c, client.PublisherOptions{}, m)
			if failed, ok := errors.AsType[*client.ConditionError](err); ok {
				return failed.LastSeq, nil
			}
			return 0, err
		},
		"First":       func() (uint64, error) { return from(client.First()) },
		"FromTime":    func() (uint64, error) { return from(client.FromTime(began.Add(-10 * time.Second))) },
		"Last":        func() (uint64, error) { return from(client.Last(1)) },
		"Latest":      func() (uint64, error) { return from(client.Latest()) },
		"Get":         func() (uint64, error) { return get(client.GetOptions{}) },
		"Get with At": func() (uint64, error) { return get(client.GetOptions{At: client.AtSeq(seq)}) },
		"Backward": func() (uint64, error) {
			o := client.BackwardOptions{Filters: []string{topic}}
			return sum(c.Backward(ctx, o), func(d client.Delivery) uint64 { return d.Seq })
		},
		"Diff": func() (uint64, error) {
			o := client.DiffOptions{Filters: []string{topic}, Since: client.AtSeq(seq - 1)}
			return sum(c.Diff(ctx, o), func(d client.Change) uint64 { return d.Seq })
		},
	} {
		got, err := call()
		if time.Since(began) > r.visitRetention()/2 { // a fault has delayed the call, so the message may have expired
			return err
		}
		if err != nil && !errors.Is(err, client.ErrNoMessage) {
			return fmt.Errorf("%s: %w", name, err)
		}
		if got != seq {
			r.note(kindWrong, "sweep", fmt.Sprintf("%s gives seq %d for %s, want %d", name, got, topic, seq), r.now())
		}
	}
	a := admin.New(c)
	return errors.Join(
		errorOf(a.Tokens(ctx)), errorOf(a.Quotas(ctx)), errorOf(a.Usage(ctx)), errorOf(a.Members(ctx)),
		errorOf(a.Settings(ctx)), errorOf(a.Erasures(ctx)), errorOf(a.PreviewDeletion(ctx, topic)),
		errorOf(a.PreviewRetention(ctx, admin.RetentionPolicy{Filter: "**", MaxAge: r.Retention / 2})),
		errorOf(sum(c.Topics(ctx, priceTopics+"**"), func(t client.TopicStats) uint64 { return t.Messages })),
	)
}

func errorOf[T any](_ T, err error) error { return err }

func sum[T any](all iter.Seq2[T, error], value func(T) uint64) (total uint64, _ error) {
	for x, err := range all {
		if err != nil {
			return 0, err
		}
		total += value(x)
	}
	return total, nil
}

// watchProducers leaves one idle producer after another. The cluster must forget each one, but not early.
func (r *rig) watchProducers(ctx context.Context) error {
	if r.Duration > 2*r.Retention {
		r.did("idle producer that has expired", 0)
	}
	for i := 1; ctx.Err() == nil; i++ {
		id, err := client.NamedProducer(fmt.Sprint("idle", i))
		if err != nil {
			return err
		}
		began, o := time.Now(), client.PublisherOptions{Producer: id, GiveUpAfter: patience}
		if _, err := publish(r.alive, r.operator, o, client.Message{Topic: "long/idle"}); err != nil {
			return err
		}
		if !wait.Until(ctx, time.Second, func() bool {
			p, err := api.NewStreamClient(r.operator.Conn()).GetProducer(ctx, &api.GetProducerRequest{ProducerId: id[:]})
			return err == nil && p.LastNumber == 0
		}) {
			break
		}
		idle := time.Since(began).Round(time.Second)
		if idle < r.Retention.Round(time.Second) {
			r.note(kindWrong, "producers", fmt.Sprint("an idle producer was forgotten after only ", idle), r.now())
		}
		r.say("an idle producer has expired after %v", idle)
		r.did("idle producer that has expired", 1)
	}
	return nil
}
