package crowd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/wait"
)

// Transport is how the clients of a crowd reach the cluster: GRPC or HTTP.
type Transport interface {
	// follow subscribes on a new connection, and passes what arrives to s until s is done. The index is the client's
	// number in the crowd.
	follow(ctx context.Context, index int, s subscriber) (retries int, err error)
}

// subscriber is one client of a crowd, without its transport: a member or a Service.
type subscriber interface {
	// subscription returns what the client reads. If after is 0, it starts with the oldest message.
	subscription() (filters []string, after uint64)
	// Receive checks the next message.
	Receive(seq uint64, topic string, payload []byte) error
	// caughtUp handles the node's notice that the subscription is live.
	caughtUp() error
	// Done reports whether the client needs no more messages.
	Done() bool
}

// GRPC uses the Go client.
type GRPC struct {
	Addresses []string
	Options   client.Options
}

// follow counts no retries, because the Go client hides them.
func (g GRPC) follow(ctx context.Context, _ int, s subscriber) (retries int, err error) {
	return 0, g.subscribe(ctx, s)
}

func (g GRPC) subscribe(ctx context.Context, s subscriber) error {
	c, err := client.Dial(g.Addresses, g.Options)
	if err != nil {
		return err
	}
	defer c.Close()

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	onLive := func() {
		if err := s.caughtUp(); err != nil {
			fail(err)
		}
	}

	filters, after := s.subscription()
	from := client.First()
	if after > 0 {
		from = client.AfterSeq(after)
	}
	sub, err := c.Subscribe(ctx, client.SubscribeOptions{Filters: filters, From: from, OnLive: onLive})
	if err != nil {
		return err
	}

	for {
		batch, err := sub.NextBatch(ctx)
		if err = cmp.Or(context.Cause(ctx), err); err != nil {
			return err
		}
		for d := range batch.All() {
			if err := s.Receive(d.Seq, d.Topic, d.Payload); err != nil || s.Done() {
				return err
			}
		}
		batch.Release()
	}
}

// HTTP uses the HTTP API, as its reference tells applications to. After a broken connection or an error that allows a
// retry, a client resumes on the next node.
type HTTP struct {
	Addresses []string
	Options   client.Options // only TLS and the token count
}

const minBackoff, maxBackoff = 100 * time.Millisecond, 2 * time.Second

// retryable marks an error after which another request may succeed.
type retryable struct{ error }

// event is a line of a subscription, or the body of an error.
type event struct {
	Event    string `json:"event"`
	Position string `json:"position"`

	Seq     uint64 `json:"seq"`
	Topic   string `json:"topic"`
	Payload string `json:"payload"` // the drill publishes only text

	Code    string `json:"code"`
	Message string `json:"message"`
	Retry   bool   `json:"retry"`
}

// Check opens a subscription at each address. Without it, a crowd would retry a wrong address until its timeout.
func (h HTTP) Check(ctx context.Context, filter string) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()

	for _, address := range h.Addresses {
		query := url.Values{"filter": {filter}, "from": {"tip"}}
		if err := h.subscribe(ctx, address, query, func(event) (bool, error) { return true, nil }); err != nil {
			return fmt.Errorf("subscribe over HTTP at %s: %w", address, err)
		}
	}
	return nil
}

func (h HTTP) follow(ctx context.Context, index int, s subscriber) (retries int, err error) {
	filters, after := s.subscription()
	query := url.Values{"filter": filters, "report_live": {"true"}}
	if after > 0 {
		query.Set("from", fmt.Sprint(after+1))
	}

	handle := func(e event) (done bool, err error) {
		switch e.Event {
		case "message":
			err = s.Receive(e.Seq, e.Topic, []byte(e.Payload))
		case "live":
			err = s.caughtUp()
		}
		if e.Position != "" {
			query.Del("from")
			query.Set("position", e.Position)
		}
		return s.Done(), err
	}

	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		address := h.Addresses[(index+retries)%len(h.Addresses)]
		err := h.subscribe(ctx, address, query, handle)
		if !errors.As(err, new(retryable)) || !wait.Sleep(ctx, rand.N(backoff)) {
			return retries, err
		}
		retries++
	}
}

// subscribe makes one request on its own connection, and handles events until the handler is done.
func (h HTTP) subscribe(ctx context.Context, address string, query url.Values, handle func(event) (bool, error)) error {
	request, err := h.newRequest(ctx, address, query)
	if err != nil {
		return err
	}
	transport := &http.Transport{TLSClientConfig: h.Options.TLS, DisableKeepAlives: true}
	response, err := transport.RoundTrip(request)
	if err != nil {
		return retryable{err}
	}
	defer response.Body.Close()

	for events := json.NewDecoder(response.Body); ; {
		var e event
		if err := events.Decode(&e); err != nil {
			return retryable{fmt.Errorf("read the response with status %d: %w", response.StatusCode, err)}
		}

		if response.StatusCode != http.StatusOK || e.Event == "error" {
			err := fmt.Errorf("%s: %s", cmp.Or(e.Code, response.Status), e.Message)
			if e.Retry {
				return retryable{err}
			}
			return err
		}
		if done, err := handle(e); done || err != nil {
			return err
		}
	}
}

func (h HTTP) newRequest(ctx context.Context, address string, query url.Values) (*http.Request, error) {
	target := url.URL{Scheme: "http", Host: address, Path: "/v1/messages", RawQuery: query.Encode()}
	if h.Options.TLS != nil {
		target.Scheme = "https"
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, target.String(), nil)
	if err != nil {
		return nil, err
	}

	token := h.Options.Token
	if h.Options.TokenSource != nil {
		if token, err = h.Options.TokenSource(ctx); err != nil {
			return nil, err
		}
	}
	if token == "" {
		return request, nil
	}
	if h.Options.TLS == nil && !api.Loopback(address) {
		return nil, errors.New("refusing to send the token in plain text, because others could read it: use TLS")
	}
	request.Header.Set("Authorization", "Bearer "+token)
	return request, nil
}
