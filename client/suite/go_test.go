package suite

import (
	"errors"
	"io"
	"log"

	"chorale/client"
	"chorale/internal/must"
)

type goDriver struct {
	*settings
	client *client.Client
}

func dialGo(s *settings) driver {
	config, err := client.TLSFiles{CA: s.tls.CA, Cert: s.tls.Cert, Key: s.tls.Key}.Config()
	must.OK(s.t, err)
	c, err := client.Dial(s.api, client.Options{TLS: config, Token: s.token, ConnectTimeout: patience})
	must.OK(s.t, err)
	s.t.Cleanup(func() { c.Close() })
	return goDriver{s, c}
}

func goFailure(err error) event {
	if _, ok := errors.AsType[*client.ChangedError](err); ok {
		return event{Kind: changed, Text: err.Error()}
	}
	for _, k := range []struct {
		err  error
		kind string
	}{
		{io.EOF, end}, {client.ErrDenied, denied}, {client.ErrExpired, expired}, {client.ErrFenced, fenced},
		{client.ErrNumberReused, numberReused}, {client.ErrProducer, numberGap}, {client.ErrInvalid, invalid},
		{client.ErrNoMessage, noMessage}, {client.ErrOtherCluster, otherCluster}, {client.ErrOutOfRange, outOfRange},
		{client.ErrUnavailable, unexpected}, {client.ErrUncertain, unexpected}, {client.ErrThrottled, overQuota},
		{client.ErrNoGroup, noGroup},
	} {
		if errors.Is(err, k.err) {
			return event{Kind: k.kind, Text: err.Error()}
		}
	}
	return event{Kind: unexpected, Text: err.Error()}
}

func goDelivery(m client.Delivery) event {
	e := event{Kind: delivered, Seq: m.Seq, message: message{Topic: m.Topic, Payload: m.Payload}}
	for _, h := range m.Headers {
		e.Header = h.Value
	}
	return e
}

func (d goDriver) onWait(w client.Wait) {
	if errors.Is(w.Err, client.ErrThrottled) {
		d.throttled.Store(true)
	} else if w.Err != nil {
		log.Print("the Go client is ", w)
		d.outage.Store(true)
	}
}

func (d goDriver) publisher(o publishing) func(message) event {
	options := client.PublisherOptions{FirstNumber: o.FirstNumber, GiveUpAfter: o.GiveUpAfter, OnWait: d.onWait}
	var err error
	if o.Producer != "" {
		options.Producer, err = client.NamedProducer(o.Producer)
	}
	var p *client.Publisher
	if err == nil {
		p, err = d.client.Publisher(options)
	}
	return func(m message) event {
		if err != nil {
			return goFailure(err)
		}
		out := client.Message{Topic: m.Topic, Payload: m.Payload}
		if len(m.Header) > 0 {
			out.Headers = []client.Header{{Key: "h", Value: m.Header}}
		}
		if m.Unchanged != "" {
			out.Unchanged = &client.Unchanged{Filters: []string{m.Unchanged}, Since: m.Since}
		}
		a, err := p.Publish(d.ctx, out).Wait(d.ctx)
		if err != nil {
			return goFailure(err)
		}
		return ack(a.Seq, a.Duplicate)
	}
}

func (d goDriver) subscribe(o reading, report func(event)) event {
	onGap := func(kind string) func(client.Gap) {
		return func(e client.Gap) {
			report(event{Kind: kind, message: message{Topic: e.Filter}, Seq: e.Last})
		}
	}
	options := client.SubscribeOptions{
		Filters: []string{o.Filter}, OnWait: d.onWait, OnReplaced: onGap(replaced),
		Where: o.Where, StopAtDeleted: o.StopAtDeleted,
		OnDeleted: func(d client.Deletion) { report(event{Kind: deleted, message: message{Topic: d.Filter}, Seq: d.Seq}) },
	}
	if o.UntilTip {
		options.Until = client.AtTip()
	}
	if o.AllowGaps {
		options.OnExpired = onGap(gap)
	}
	if o.Position != "" {
		var p client.Position
		if err := p.UnmarshalText([]byte(o.Position)); err != nil {
			return goFailure(err)
		}
		options.From = client.Resume(p)
	}
	s, err := d.client.Subscribe(d.ctx, options)
	if err != nil {
		return goFailure(err)
	}
	defer s.Close()
	for {
		m, err := s.Next(d.ctx)
		if err != nil {
			last := goFailure(err)
			last.Position = s.Position().String()
			return last
		}
		report(goDelivery(m))
	}
}

func (d goDriver) latest(topic string) event {
	m, err := d.client.Get(d.ctx, topic, client.GetOptions{})
	if err != nil {
		return goFailure(err)
	}
	return goDelivery(m)
}
