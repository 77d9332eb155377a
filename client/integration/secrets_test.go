package integration

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/node/choraletest"
)

// secretFile stands for a file that a deployment keeps up to date.
type secretFile struct{ atomic.Value }

func newSecretFile(secret string) *secretFile {
	f := new(secretFile)
	f.Store(secret)
	return f
}

func (f *secretFile) read(context.Context) (string, error) { return f.Load().(string), nil }

var gatewayToken = admin.TokenOptions{Rights: admin.Rights{Admin: []string{"orders/**", "billing", "out"}}}

// gateway publishes the rows 0, 1, 2 and so on as a named producer, with several in flight.
type gateway struct {
	*shop
	client *client.Client
	stored atomic.Uint64
	ended  chan error
}

// takeOver starts a gateway, which continues after the last stored row. Its rows have its generation as a header.
func (s *shop) takeOver(generation int, secret *secretFile) *gateway {
	g := &gateway{shop: s, client: s.Dial(client.Options{TokenSource: secret.read}), ended: make(chan error, 1)}
	o := client.PublisherOptions{Producer: must.Get(client.NamedProducer("gateway")), MaxMessages: 4}
	p := must.Get(g.client.Publisher(o))
	next := must.Get(p.Open(s.ctx))

	headers := []client.Header{{Key: "generation", Value: fmt.Append(nil, generation)}}
	count := func(_ client.Ack, err error) {
		if err == nil {
			g.stored.Add(1)
		}
	}
	go func() {
		for ; ; next++ {
			m := client.Message{Topic: fmt.Sprint("orders/", next%10), Payload: fmt.Append(nil, next), Headers: headers}
			if err := p.PublishFunc(s.ctx, m, count); err != nil {
				g.ended <- err
				return
			}
		}
	}()
	g.wantActive()
	return g
}

// wantActive waits for more rows than were in flight.
func (g *gateway) wantActive() {
	g.t.Helper()
	goal := g.stored.Load() + 20
	must.Eventually(g.t, "the gateway publishes", func() bool { return g.stored.Load() >= goal || len(g.ended) > 0 })
	if len(g.ended) > 0 {
		g.t.Fatalf("the gateway has ended: %v", <-g.ended)
	}
	must.Eventually(g.t, "it is connected", func() bool { return g.client.State() == client.StateConnected })
}

func (g *gateway) wantFenced() {
	g.t.Helper()
	must.Fail(g.t, <-g.ended, client.ErrFenced)
}

func (g *gateway) wantRefused(reason string) {
	g.t.Helper()
	must.Eventually(g.t, "the state says "+reason, func() bool {
		why := g.client.StateReason()
		return errors.Is(why, client.ErrDenied) && strings.Contains(why.Error(), reason)
	})
}

// TestGatewayOutlivesItsSecrets takes a gateway, its standbys and a consumer through each way to change a secret.
func TestGatewayOutlivesItsSecrets(t *testing.T) {
	s := newShop(t, choraletest.Nodes(3))
	operator := admin.New(s.c)
	renew := func(r admin.Renewal) string { return must.Get(operator.RenewToken(s.ctx, "gateway", r)) }
	create := func() string { return must.Get(operator.CreateToken(s.ctx, "gateway", gatewayToken)) }

	file := newSecretFile(create())
	stopConsumer := s.start(s.Dial(client.Options{TokenSource: file.read}), billing(2), copyOrder)
	active := s.takeOver(1, file)
	generation := 1
	failOver := func(secret *secretFile) {
		t.Helper()
		generation++
		standby := s.takeOver(generation, secret)
		active.wantFenced()
		active = standby
	}

	// A rolling deployment, and its rollback. The old and the new secret fence each other.
	deployed := newSecretFile(renew(admin.Renewal{Grace: time.Hour}))
	active.wantActive()
	failOver(deployed)
	failOver(file)

	// The grace period ends before the file has the new secret.
	late := renew(admin.Renewal{Grace: 200 * time.Millisecond})
	active.wantRefused("its grace period ended")
	file.Store(late)
	active.wantActive()

	expire := func() {
		file.Store(renew(admin.Renewal{Grace: time.Hour, TTL: 200 * time.Millisecond}))
		active.wantRefused("token gateway expired")
	}
	for _, c := range []struct {
		interrupt func()
		replace   func() string
	}{
		{expire, func() string { return renew(admin.Renewal{Grace: time.Hour, TTL: time.Hour}) }},
		{expire, create},
		{func() { must.Get(operator.RevokeToken(s.ctx, "gateway")); active.wantRefused("unknown") }, create},
		{func() {}, func() string { return must.Get(operator.RotateToken(s.ctx, "gateway")) }},
	} {
		c.interrupt()
		file.Store(c.replace())
		active.wantActive()
		failOver(file)
	}

	// Each row is stored once, and none after a later gateway has taken over.
	s.must(active.client.Close())
	<-active.ended
	rows, newest := s.read("orders/**", 1), 0
	for i, row := range rows {
		by := must.Get(strconv.Atoi(string(row.Headers[0].Value)))
		if number(row) != i || by < newest {
			t.Fatalf("message %d is row %d of gateway %d, and follows one of gateway %d", i, number(row), by, newest)
		}
		newest = by
	}
	must.Equal(t, newest, generation)
	s.wantCopies(len(rows))
	if err := stopConsumer(); err != nil && !errors.Is(err, context.Canceled) {
		t.Errorf("the consumer has failed: %v", err)
	}
}

// TestWhichRefusalsAClientWaitsOut makes each kind of call with a wrong secret, and with one that lacks the right.
func TestWhichRefusalsAClientWaitsOut(t *testing.T) {
	s := newShop(t)
	s.order(0, 1)
	right := must.Get(admin.New(s.c).CreateToken(s.ctx, "gateway", gatewayToken))
	weak := must.Get(admin.New(s.c).CreateToken(s.ctx, "weak", admin.TokenOptions{}))

	done := errors.New("done")
	for name, call := range map[string]func(*client.Client) error{
		"get": func(c *client.Client) error {
			_, err := c.Get(s.ctx, "orders/0/0", client.GetOptions{})
			return err
		},
		"publish": func(c *client.Client) error {
			p := must.Get(c.Publisher(client.PublisherOptions{}))
			_, err := p.Publish(s.ctx, client.Message{Topic: "out"}).Wait(s.ctx)
			return err
		},
		"subscribe": func(c *client.Client) error {
			_, err := c.Subscribe(s.ctx, client.SubscribeOptions{Filters: []string{"orders/**"}})
			return err
		},
		"join": func(c *client.Client) error {
			err := c.JoinGroup(s.ctx, billing(1).Group, func(context.Context, *client.Lease) error { return done })
			if errors.Is(err, done) {
				return nil
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			patient := client.Options{ConnectTimeout: -1, GiveUpAfter: time.Hour}
			with := func(token string, source client.TokenSource) *client.Client {
				o := patient
				o.Token, o.TokenSource = token, source
				return s.Dial(o)
			}
			must.Fail(t, call(with("wrong", nil)), client.ErrDenied)
			must.Fail(t, call(with("", newSecretFile(weak).read)), client.ErrDenied)

			file := newSecretFile("wrong")
			patient.OnWait = func(w client.Wait) {
				if w.Reason == client.WaitOutage && errors.Is(w.Err, client.ErrDenied) {
					file.Store(right)
				}
			}
			must.OK(t, call(with("", file.read)))
		})
	}

	hasty := s.Dial(client.Options{TokenSource: newSecretFile("wrong").read, GiveUpAfter: time.Millisecond})
	_, err := hasty.Get(s.ctx, "orders/0/0", client.GetOptions{})
	must.Fail(t, err, client.ErrUnavailable)
	must.Fail(t, err, client.ErrDenied)
}
