//go:build !race

package budget_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/node/service"
	"chorale/node/service/servicetest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
)

// The tests of this file overload the smallest node with real clients of both protocols. All times are virtual.

const smallestNodeBytes = 64 << 20

// fleet makes the clients of a rig, and counts the bytes that they send.
type fleet struct {
	*rig
	sent atomic.Int64
}

func runFleet(t *testing.T, test func(*fleet)) {
	start(t, smallestNodeBytes, func(r *rig) {
		r.tasks.Go(func() { _ = r.budget.Run(r.t.Context()) })
		do(r, service.ChangeSettings, &api.ChangeSettingsRequest{PayloadLimit: message.MaxPayloadBytes})
		test(&fleet{rig: r})

		for reason, count := range r.budget.Status().Closed {
			if count > 0 {
				r.t.Errorf("the node has closed %d connections: %s", count, reason)
			}
		}
	})
}

type countedConn struct {
	net.Conn
	sent *atomic.Int64
}

func (c countedConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.sent.Add(int64(n))
	return n, err
}

func (f *fleet) dial(p port) net.Conn {
	near, far := net.Pipe()
	f.t.Cleanup(func() { near.Close() })
	p <- f.budget.Add(far)
	return countedConn{near, &f.sent}
}

// grpcClient returns a connection, and a context with the token.
func (f *fleet) grpcClient() (context.Context, *grpc.ClientConn) {
	conn := must.Get(grpc.NewClient("passthrough:///node", append(api.DialOptions(),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return f.dial(f.grpc), nil }))...))
	f.t.Cleanup(func() { conn.Close() })
	return metadata.AppendToOutgoingContext(f.t.Context(), api.AuthorizationKey, "Bearer "+f.secret), conn
}

func (f *fleet) httpClient(version int) *http.Client {
	transport := &http.Transport{
		DialContext:           func(context.Context, string, string) (net.Conn, error) { return f.dial(f.http), nil },
		Protocols:             new(http.Protocols),
		ExpectContinueTimeout: time.Hour,
	}
	transport.Protocols.SetHTTP1(version == 1)
	transport.Protocols.SetUnencryptedHTTP2(version == 2)
	return &http.Client{Transport: transport}
}

// request returns the body of a response. The headers are pairs of a key and a value.
func (f *fleet) request(c *http.Client, line string, body io.Reader, headers ...string) ([]byte, error) {
	method, path, _ := strings.Cut(line, " ")
	q := must.Get(http.NewRequestWithContext(f.t.Context(), method, "http://localhost"+path, body))
	q.Header.Set("Authorization", "Bearer "+f.secret)
	for i := 0; i < len(headers); i += 2 {
		q.Header.Set(headers[i], headers[i+1])
	}

	r, err := c.Do(q)
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	answer, err := io.ReadAll(r.Body)
	if r.StatusCode >= 300 {
		return nil, fmt.Errorf("status %d: %s", r.StatusCode, answer)
	}
	return answer, err
}

// publisher publishes a payload, and waits until it is stored.
type publisher func(payload []byte) error

func (f *fleet) overHTTP(version int, announcesLength bool) publisher {
	c := f.httpClient(version)
	return func(payload []byte) error {
		var body io.Reader = bytes.NewReader(payload)
		if !announcesLength {
			body = io.MultiReader(body)
		}
		_, err := f.request(c, "POST /v1/messages/a/b", body)
		return err
	}
}

func (f *fleet) withSend() publisher {
	ctx, conn := f.grpcClient()
	return func(payload []byte) error {
		q := &api.SendRequest{Messages: []*api.Message{{Topic: "a/b", Payload: payload}}}
		_, err := api.NewMessagesClient(conn).Send(ctx, q)
		return err
	}
}

// withPublish divides each payload into batches, and sends them all before it reads an answer.
func (f *fleet) withPublish(batches int) publisher {
	ctx, conn := f.grpcClient()
	return func(payload []byte) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		stream, err := api.NewStreamClient(conn).Publish(ctx)
		if err != nil {
			return err
		}

		batch := servicetest.Batch(string(payload[:len(payload)/batches]), "a/b")
		for range batches {
			stream.Send(&api.PublishRequest{Batch: batch}) // Recv reports the error
		}
		for range batches {
			if r, err := stream.Recv(); err != nil || r.Error != nil {
				return fmt.Errorf("%v, %w", r.GetError(), err)
			}
		}
		return nil
	}
}

// TestOverloadMakesPublishersWait has publishers whose requests together exceed the memory of a node with a slow disk.
func TestOverloadMakesPublishersWait(t *testing.T) {
	const publishers, bytesEach = 32, 2 << 20
	payload := make([]byte, bytesEach)

	for name, c := range map[string]struct {
		dial   func(*fleet) publisher
		shared bool // all use one connection
	}{
		"HTTP1":         {dial: func(f *fleet) publisher { return f.overHTTP(1, true) }},
		"chunked":       {dial: func(f *fleet) publisher { return f.overHTTP(1, false) }},
		"HTTP2":         {dial: func(f *fleet) publisher { return f.overHTTP(2, true) }, shared: true},
		"Send":          {dial: (*fleet).withSend, shared: true},
		"large batches": {dial: func(f *fleet) publisher { return f.withPublish(1) }},
		"Go's batches":  {dial: func(f *fleet) publisher { return f.withPublish(8) }},
	} {
		t.Run(name, func(t *testing.T) {
			runFleet(t, func(f *fleet) {
				// The small publisher shares its connection with large requests.
				small := c.dial(f)
				must.OK(f.t, small(payload[:80]))
				f.BeforeWrite.Store(new(func() { time.Sleep(50 * time.Millisecond) }))

				var all sync.WaitGroup
				var stored atomic.Int64
				for i := range publishers {
					publish := small
					if !c.shared && i > 0 {
						publish = c.dial(f)
					}
					all.Go(func() {
						if err := publish(payload); err != nil {
							f.t.Error(err)
						}
						stored.Add(1)
					})
				}

				for synctest.Wait(); stored.Load() < publishers; {
					began := time.Now()
					if err := small(payload[:80]); err != nil || time.Since(began) > time.Second {
						f.t.Errorf("a small message took %v: %v", time.Since(began), err)
						break
					}
				}
				all.Wait()
				if ratio := float64(f.sent.Load()) / (publishers * bytesEach); ratio > 1.01 {
					f.t.Errorf("the publishers have sent each byte %.2f times", ratio)
				}
			})
		})
	}
}

// holdLane fills the lane of large requests with one that waits for the disk, until resume is called.
func (f *fleet) holdLane() (resume func()) {
	disk := make(chan struct{})
	f.BeforeWrite.Store(new(func() { <-disk }))
	f.tasks.Go(func() { f.withPublish(1)(make([]byte, 8<<20)) })
	synctest.Wait()
	return func() { close(disk) }
}

func TestWaitingRequestStaysWithItsClient(t *testing.T) {
	runFleet(t, func(f *fleet) {
		resume := f.holdLane()
		before, payload := f.sent.Load(), make([]byte, 4<<20)

		ctx, conn := f.grpcClient()
		results := make(chan error, 3)
		go func() {
			_, err := api.NewMessagesClient(conn).Send(ctx, &api.SendRequest{
				Messages: []*api.Message{{Topic: "a/b", Payload: payload}},
			})
			results <- err
		}()
		go func() { results <- f.overHTTP(1, true)(payload) }()
		go func() { results <- f.overHTTP(2, true)(payload) }()

		// A client library is told to ask again, before it would take the node for dead.
		began := time.Now()
		_, err := f.request(f.httpClient(1), "POST /v1/messages/a/b", bytes.NewReader(payload),
			"Prefer", "wait=0", "Expect", "100-continue")
		if !strings.Contains(fmt.Sprint(err), `429: {"code":"QUOTA_EXCEEDED"`) || time.Since(began) > 30*time.Second {
			f.t.Errorf("after %v: %v", time.Since(began), err)
		}

		if _, err := health.NewHealthClient(conn).Check(ctx, &health.HealthCheckRequest{}); err != nil {
			f.t.Errorf("a ping beside a waiting request: %v", err)
		}
		if sent := f.sent.Load() - before; sent > 256<<10 {
			f.t.Errorf("the waiting clients have sent %d bytes", sent)
		}

		resume()
		for range cap(results) {
			must.OK(f.t, <-results)
		}
	})
}

func TestStalledSendersDelayOthersBriefly(t *testing.T) {
	for name, c := range map[string]struct {
		validToken bool
		limit      time.Duration
	}{
		"with a token": {true, 4 * time.Second},
		"without one":  {false, 500 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			runFleet(t, func(f *fleet) {
				secret := map[bool]string{true: f.secret, false: "wrong"}[c.validToken]
				for range 3 {
					fmt.Fprintf(f.dial(f.http), "POST /v1/messages/a HTTP/1.1\r\nHost: localhost\r\n"+
						"Authorization: Bearer %s\r\nContent-Length: %d\r\n\r\nstart", secret, 16<<20)
				}
				synctest.Wait()

				began := time.Now()
				if err := f.withSend()(make([]byte, 2<<20)); err != nil || time.Since(began) > c.limit {
					f.t.Errorf("after %v: %v", time.Since(began), err)
				}
			})
		})
	}
}

// TestSubscriptionsKeepNoTurn opens reads with large requests. Each would fill its lane for as long as it lasts.
func TestSubscriptionsKeepNoTurn(t *testing.T) {
	runFleet(t, func(f *fleet) {
		filters := numbered(900, func(i int) string { return fmt.Sprintf("a/%01000d", i) })
		ctx, conn := f.grpcClient()
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		for range 5 {
			must.Get(must.Get(api.NewMessagesClient(conn).Read(ctx, &api.SubscribeRequest{Filters: filters})).Recv())
		}
	})
}

// TestLargestMessageCanBeRead has the payloads that grow most in JSON.
func TestLargestMessageCanBeRead(t *testing.T) {
	for _, character := range []string{"\x00", `"`, "x"} {
		runFleet(t, func(f *fleet) {
			payload := strings.Repeat(character, message.MaxPayloadBytes-1000)
			must.OK(f.t, f.overHTTP(1, true)([]byte(payload)))

			past := fmt.Sprint("messages/a/b?at=", f.State().End())
			for _, path := range []string{"messages/a/b", past, "load/a/b", "messages?filter=a/b&limit=1"} {
				body, err := f.request(f.httpClient(1), "GET /v1/"+path, nil)
				if err != nil || payloadIn(body) != payload {
					f.t.Errorf("%q from %s: %.100s, %v", character, path, body, err)
				}
			}

			ctx, conn := f.grpcClient()
			m, err := api.NewMessagesClient(conn).Get(ctx, &api.GetRequest{Topic: "a/b"})
			if err != nil || string(m.Payload) != payload {
				f.t.Errorf("%q from Get: %v", character, err)
			}
		})
	}
}

// payloadIn joins the payloads in a response.
func payloadIn(body []byte) (payload string) {
	for line := range bytes.Lines(body) {
		var object struct {
			api.DeliveryJSON
			Messages []api.DeliveryJSON
		}
		json.Unmarshal(line, &object)
		for _, m := range append(object.Messages, object.DeliveryJSON) {
			payload += string(m.PayloadBase64)
			if m.Payload != nil {
				payload += *m.Payload
			}
		}
	}
	return payload
}
