package suite

import (
	"cmp"
	"context"
	"errors"
	"io"
	"log"
	"time"

	"chorale/client"
	"chorale/internal/must"
)

type goDriver struct {
	*settings
	client *client.Client
}

func dialGo(s *settings) driver {
	o := client.Options{Token: s.token, ConnectTimeout: patience, CloseTimeout: s.CloseTimeout}
	if s.tls.CA != "" {
		config, err := client.TLSFiles{CA: s.tls.CA, Cert: s.tls.Cert, Key: s.tls.Key}.Config()
		must.OK(s.t, err)
		o.TLS = config
	}
	if s.tokenFile != "" {
		o.Token, o.TokenSource = "", client.TokenFile(s.tokenFile)
	}
	if !s.NoCallbacks {
		o.OnWait = s.onWait
	}
	if s.Patient {
		o.StallAfter = time.Hour
	}
	if s.GivenOnly {
		o.Nodes = client.GivenOnly
	}
	if s.Watch {
		o.OnState = s.service.onState
	}

	c, err := client.Dial(s.api, o)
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
		{client.ErrClosed, closed}, {client.ErrUncertain, uncertain}, {client.ErrUnavailable, unavailable},
		{client.ErrThrottled, overQuota}, {context.DeadlineExceeded, unavailable}, {client.ErrNoGroup, noGroup},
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

func (s *settings) onWait(w client.Wait) {
	if w.Reason == client.WaitQuota && errors.Is(w.Err, client.ErrThrottled) {
		s.throttled.Store(true)
	} else if w.Err != nil {
		log.Print("the Go client is ", w)
		s.outage.Store(true)
	}
}

func (d goDriver) newPublisher(o publishing) (_ *client.Publisher, err error) {
	options := client.PublisherOptions{FirstNumber: o.FirstNumber, GiveUpAfter: cmp.Or(o.GiveUpAfter, d.Deadline)}
	if o.Producer != "" {
		options.Producer, err = client.NamedProducer(o.Producer)
		if err != nil {
			return nil, err
		}
	}
	return d.client.Publisher(options)
}

func goMessage(m message) client.Message {
	out := client.Message{Topic: m.Topic, Payload: m.Payload}
	if len(m.Header) > 0 {
		out.Headers = []client.Header{{Key: "h", Value: m.Header}}
	}
	if m.Unchanged != "" {
		out.Unchanged = &client.Unchanged{Filters: []string{m.Unchanged}, Since: m.Since}
	}
	return out
}

func (d goDriver) publisher(o publishing) func(message) event {
	p, err := d.newPublisher(o)
	return func(m message) event {
		if err != nil {
			return goFailure(err)
		}
		return goOutcome(p.Publish(d.ctx, goMessage(m)).Wait(d.ctx))
	}
}

func goOutcome(a client.Ack, err error) event {
	if err != nil {
		return goFailure(err)
	}
	return ack(a.Seq, a.Duplicate)
}

func (d goDriver) create(m message) event {
	ctx, cancel := context.WithTimeout(d.ctx, cmp.Or(d.Deadline, patience))
	defer cancel()

	version, err := d.client.Append(ctx, m.Topic, 0, client.Message{Payload: m.Payload})
	return goOutcome(client.Ack{Seq: version}, err)
}

func (d goDriver) publishAndClose(m message, o closingOptions, report func(event)) event {
	p, err := d.client.Publisher(client.PublisherOptions{})
	if err != nil {
		return goFailure(err)
	}
	var results []*client.Result
	for range o.Copies {
		results = append(results, p.Publish(d.ctx, client.Message{Topic: m.Topic, Payload: m.Payload}))
	}

	if o.OnlyPublisher {
		ctx, cancel := context.WithTimeout(d.ctx, 10*time.Second)
		defer cancel()
		p.Close(ctx)
	} else {
		d.client.Close()
	}

	for _, r := range results {
		report(goOutcome(r.Wait(d.ctx)))
	}
	return event{Kind: end}
}

func (d goDriver) subscribe(o reading, report func(event)) event {
	onGap := func(kind string) func(client.Gap) {
		return func(e client.Gap) {
			report(event{Kind: kind, message: message{Topic: e.Filter}, Seq: e.Last})
		}
	}
	var s *client.Subscription
	handle := func(e event, own client.Position) {
		e.Position, e.Own = s.Position().String(), own.String()
		report(e)
	}
	options := client.SubscribeOptions{
		Filters: o.filters(), OnReplaced: onGap(replaced),
		Where: o.Where, WhereErrors: client.WhereErrors(o.WhereErrors), StopAtDeleted: o.StopAtDeleted,
		OnDeleted: func(d client.Deletion) {
			handle(event{Kind: deleted, message: message{Topic: d.Filter}, Seq: d.Seq}, d.Position())
		},
	}
	if !d.NoCallbacks {
		options.OnWarning = func(text string) { report(event{Kind: warning, Text: text}) }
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
	goSubscriptions.Store(o.Name, s)
	defer s.Close()
	for {
		m, err := s.Next(d.ctx)
		if err != nil {
			last := goFailure(err)
			last.Position = s.Position().String()
			return last
		}
		handle(goDelivery(m), m.Position())
		if string(m.Payload) == "hang" {
			<-d.ctx.Done()
		}
	}
}

func (d goDriver) latest(topic string) event {
	ctx, cancel := context.WithTimeout(d.ctx, cmp.Or(d.Deadline, patience))
	defer cancel()

	m, err := d.client.Get(ctx, topic, client.GetOptions{})
	if err != nil {
		return goFailure(err)
	}
	return goDelivery(m)
}
