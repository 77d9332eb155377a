package integration

import (
	"bufio"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/wait"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"
)

// tenant returns a subtree whose name doesn't compress.
func tenant(i int) string { return fmt.Sprintf("orders/%.16x", sha256.Sum256(fmt.Append(nil, i))) }

// putEach publishes a message to each topic, and returns the last seq.
func (s *shop) putEach(topics []string) uint64 {
	var messages []client.Message
	for _, name := range topics {
		messages = append(messages, client.Message{Topic: name})
	}
	p := must.Get(s.c.Publisher(client.PublisherOptions{}))
	defer p.Close(s.ctx)
	return must.Get(p.PublishAtomic(s.ctx, messages...).Wait(s.ctx)).Seq + uint64(len(topics)) - 1
}

// expireTenants lets the messages of the first tenants expire up to a seq. Later ones stay.
func (s *shop) expireTenants(count int, through uint64) {
	a := admin.New(s.c)
	setAge := func(age time.Duration) {
		var calls errgroup.Group
		calls.SetLimit(8)
		for i := range count {
			calls.Go(func() error {
				_, err := a.SetRetention(s.ctx, admin.RetentionPolicy{Filter: tenant(i) + "/**", MaxAge: age})
				return err
			})
		}
		s.must(calls.Wait())
	}

	setAge(time.Millisecond)
	wait.Until(s.ctx, 10*time.Millisecond, func() bool {
		r, _ := a.Retention(s.ctx)
		return len(slices.DeleteFunc(r.GetTrimPoints(), func(p *api.TrimPoint) bool { return p.Seq <= through })) >= count
	})
	setAge(time.Hour)
}

// reading is the result of a read of orders/** up to the tip.
type reading struct {
	positions []string // of the messages
	gaps      []string // their topics
}

func (s *shop) readInGo(position string) (r reading) {
	o := client.SubscribeOptions{Filters: []string{"orders/**"}, Until: client.AtTip()}
	o.OnExpired = func(g client.Gap) { r.gaps = append(r.gaps, g.Filter) }
	if position != "" {
		var p client.Position
		s.must(p.UnmarshalText([]byte(position)))
		o.From = client.Resume(p)
	}

	for d, err := range must.Get(s.c.Subscribe(s.ctx, o)).Messages(s.ctx) {
		s.must(err)
		r.positions = append(r.positions, "")
		if len(r.positions) == 1 {
			r.positions[0] = d.Position().String()
		}
	}
	return r
}

func (s *shop) readOverGRPC(position string) (r reading) {
	q := &api.SubscribeRequest{Filters: []string{"orders/**"}, UntilTip: true, AllowGaps: true}
	if position != "" {
		q.Start = &api.SubscribeRequest_Position{Position: position}
	}

	for response, err := range api.Responses(s.ctx, api.NewMessagesClient(s.c.Conn()).Read, q) {
		s.must(err)
		if size := proto.Size(response); size > 4<<20 {
			s.t.Fatalf("a response has %d bytes, which most gRPC clients refuse", size)
		}
		for _, m := range response.Messages {
			r.positions = append(r.positions, m.Position)
		}
		for _, g := range response.Expired {
			r.gaps = append(r.gaps, g.Topic)
		}
	}
	return r
}

// readOverHTTP resumes like a browser's EventSource if sse is true, and otherwise with the position in the URL.
func (s *shop) readOverHTTP(position string, sse bool) (r reading) {
	query := url.Values{"filter": {"orders/**"}, "until": {"tip"}, "allow_gaps": {"true"}}
	if position != "" && !sse {
		query.Set("position", position)
	}
	address := "http://" + s.HTTPAddresses()[0] + "/v1/messages?" + query.Encode()
	q := must.Get(http.NewRequestWithContext(s.ctx, http.MethodGet, address, nil))
	if sse {
		q.Header = http.Header{"Accept": {"text/event-stream"}, "Last-Event-Id": {position}}
	}
	response := must.Get(http.DefaultClient.Do(q))
	defer response.Body.Close()

	lines := bufio.NewScanner(response.Body)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		var e struct{ Event, Topic, Position string }
		_ = json.Unmarshal([]byte(strings.TrimPrefix(lines.Text(), "data: ")), &e)
		switch e.Event {
		case "message":
			r.positions = append(r.positions, e.Position)
		case "expired":
			r.gaps = append(r.gaps, e.Topic)
		case "end":
			return r
		}
	}
	s.t.Fatalf("the response with the status %s has no end: %v", response.Status, lines.Err())
	return r
}

// readInGroup commits only the first message that it gets.
func (s *shop) readInGroup(name string) (r reading) {
	group := client.GroupOptions{Name: name, Filters: []string{"orders/**"}, Slots: 1}
	s.must(s.c.JoinGroup(s.ctx, group, func(ctx context.Context, lease *client.Lease) error {
		o := client.SubscribeOptions{Until: client.AtTip()}
		o.OnExpired = func(g client.Gap) { r.gaps = append(r.gaps, g.Filter) }
		sub := must.Get(lease.Subscribe(ctx, o))
		defer sub.Close()

		for {
			d, err := sub.Next(ctx)
			if err == io.EOF {
				return nil
			}
			if err == nil && len(r.positions) == 0 {
				err = lease.Commit(ctx, d.Position())
			}
			if err != nil {
				return err
			}
			r.positions = append(r.positions, "")
		}
	}))
	return r
}

// TestResumeBehindManyPolicies has more tenants than a plain position or a group's register has room for. Each has lost
// a message before the readers begin, which is no gap. One message expires later, and every reader must report that.
func TestResumeBehindManyPolicies(t *testing.T) {
	const tenants, early = 450, 300
	s := newShop(t)
	var topics []string
	for i := range tenants {
		topics = append(topics, tenant(i)+"/log")
	}
	s.putEach(slices.Repeat([]string{"orders/early"}, early)) // these positions are before the starts of all tenants
	s.expireTenants(tenants, s.putEach(topics))
	last := s.putEach(topics)

	readers := map[string]func(position string) reading{
		"Go":    s.readInGo,
		"gRPC":  s.readOverGRPC,
		"HTTP":  func(position string) reading { return s.readOverHTTP(position, false) },
		"SSE":   func(position string) reading { return s.readOverHTTP(position, true) },
		"group": func(string) reading { return s.readInGroup("billing") },
	}
	saved := map[string]string{}
	resumeAll := func(messages int, gaps ...string) {
		t.Helper()
		for name, read := range readers {
			r := read(saved[name])
			if len(r.positions) != messages || !slices.Equal(r.gaps, gaps) {
				t.Fatalf("%s: got %d messages and %d gaps, such as %q; want %d and %q",
					name, len(r.positions), len(r.gaps), r.gaps[:min(len(r.gaps), 3)], messages, gaps)
			}
			saved[name] = r.positions[0]
		}
	}

	resumeAll(early + tenants)
	resumeAll(early + tenants - 1)
	saved["Go"], saved["HTTP"] = saved["HTTP"], saved["Go"] // a position works in every client
	resumeAll(early + tenants - 2)

	s.expireTenants(1, last)
	resumeAll(early+tenants-4, topics[0])
}

// TestExpiryOfReceivedMessagesIsNoGap has a reader that is behind the retention of many tenants. While it is away, a
// message expires that it has already received.
func TestExpiryOfReceivedMessagesIsNoGap(t *testing.T) {
	const tenants = 40
	s := newShop(t)
	received := tenant(tenants) + "/log"
	through := s.putEach([]string{received, "orders/early", "orders/early"})
	s.expireTenants(tenants, through)

	q := &api.SubscribeRequest{Filters: []string{"orders/**"}, UntilTip: true, Start: &api.SubscribeRequest_AfterSeq{}}
	var messages []*api.Delivery
	s.putEach([]string{"other"})
	for response, err := range api.Responses(s.ctx, api.NewMessagesClient(s.c.Conn()).Read, q) {
		s.must(err)
		messages = append(messages, response.Messages...)
	}
	must.Equal(t, len(messages), 3)

	s.expireTenants(tenants+1, through)
	s.putEach([]string{received})
	r := s.readOverGRPC(messages[1].Position)
	must.Equal(t, r.gaps, nil)
	must.Equal(t, len(r.positions), 2)
}
