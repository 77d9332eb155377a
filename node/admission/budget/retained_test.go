//go:build !race

package budget_test

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/topic"
	"chorale/node/admission/budget"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// The tests of this file measure memory that a handler's own allocations don't show: what stays after a request has
// ended, and what the HTTP server keeps for an open one.

// padding nearly fills the head of an HTTP request.
var padding = strings.Repeat("x", 60_000)

// open sends a request on a new connection, copies the answer to a writer, and waits until the node is idle.
func (r *rig) open(to port, request []byte, answer io.Writer) net.Conn {
	near, far := net.Pipe()
	r.t.Cleanup(func() { near.Close() })
	to <- r.budget.Add(far)

	r.tasks.Go(func() { io.Copy(answer, near) })
	near.Write(request) // it fails if the node closes the connection
	time.Sleep(10 * time.Millisecond)
	synctest.Wait()
	return near
}

// get returns a request of HTTP/1.1 with a token.
func (r *rig) get(target string) []byte {
	return fmt.Appendf(nil, "GET %s HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %s\r\n\r\n", target, r.secret)
}

// TestEndedSubscriptionsLeaveNothing lets a large subscription add a filter to the tip's trie. A small one then takes
// over that filter, and the large one ends. After some rounds, one subscription has all the filters.
func TestEndedSubscriptionsLeaveNothing(t *testing.T) {
	const rounds = 50

	for name, enlarge := range map[string]func(parent string) (query string){
		"a long URL": func(string) string { return "&_=" + padding },
		"many siblings": func(parent string) string {
			return strings.Join(numbered(1000, func(i int) string { return fmt.Sprint("&filter=", parent, "/", i) }), "")
		},
	} {
		run(t, func(r *rig) {
			subscribe := func(query string) net.Conn {
				return r.open(r.http, r.get("/v1/messages?from=tip"+query), io.Discard)
			}

			all := "&filter=a/first"
			small := subscribe(all)
			for i := range rounds {
				parent := fmt.Sprint("a/", i)
				filter := "&filter=" + parent + "/kept"
				all += filter

				large, previous := subscribe(filter+enlarge(parent)), small
				small = subscribe(all)
				if calls := r.budget.Status().Calls; calls != 3 {
					r.t.Fatalf("%s: %d subscriptions are open, want 3", name, calls)
				}
				large.Close()
				previous.Close()
			}

			with := r.usage()
			small.Close()
			r.compare(name, with, r.usage())
		})
	}
}

// TestFiltersChargeTheirTrie opens live subscriptions whose filters share only their first level. That is the costliest
// shape for the tip's trie.
func TestFiltersChargeTheirTrie(t *testing.T) {
	const subscriptions, levelsEach = 10, 4000

	for _, levels := range []int{2, 3, 4, 8, topic.MaxLevels} {
		run(t, func(r *rig) {
			before := r.usage()
			for s := range subscriptions {
				filters := numbered(levelsEach/levels, func(i int) string {
					return fmt.Sprintf("&filter=a/%d-%d%s", s, i, strings.Repeat("/x", levels-2))
				})
				r.open(r.http, r.get("/v1/messages?from=tip"+strings.Join(filters, "")), io.Discard)
			}

			if calls := r.budget.Status().Calls; calls != subscriptions {
				r.t.Fatalf("%d levels: %d subscriptions are open, want %d", levels, calls, subscriptions)
			}
			r.compare(fmt.Sprint(levels, " levels"), r.usage(), before)
		})
	}
}

// TestHeadsChargeWhatTheyHold enlarges each part of a request that net/http keeps in a place of its own. The client has
// no token, and its window is 0, so its requests stay open.
func TestHeadsChargeWhatTheyHold(t *testing.T) {
	const streams = 50
	// net/http itself refuses thousands of short names.
	names := strings.Join(numbered(400, func(i int) string { return fmt.Sprintf("%0100d", i) }), ",")

	for _, large := range []hpack.HeaderField{
		{Name: ":method", Value: padding},
		{Name: ":authority", Value: padding},
		{Name: ":path", Value: "/healthz?" + padding},
		{Name: "cookie", Value: padding},
		{Name: "trailer", Value: names},
	} {
		run(t, func(r *rig) {
			before := r.usage()
			r.open(r.http, unreadRequests(streams, large), io.Discard)
			r.compare(large.Name, r.usage(), before)

			s := r.budget.Status()
			refused := s.Closed[budget.Oversized] == 1
			counted := s.Calls == streams && s.ChargedBytes > int64(streams*len(large.Value))
			if mustRefuse := large.Name == "trailer"; refused != mustRefuse || counted == mustRefuse {
				r.t.Errorf("%s: got %+v", large.Name, s)
			}
		})
	}
}

// By default, net/http answers "OPTIONS *" itself, where nothing counts or refuses it.
func TestGeneralOptionsPassTheBudget(t *testing.T) {
	run(t, func(r *rig) {
		request := "OPTIONS * HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\nTrailer: a\r\n\r\n"
		r.open(r.http, []byte(request), io.Discard)
		if s := r.budget.Status(); s.Closed[budget.Oversized] != 1 {
			r.t.Errorf("the trailer wasn't refused: %+v", s)
		}
	})
}

// unreadRequests returns the bytes of an HTTP/2 connection with equal requests. One field is replaced or added.
func unreadRequests(count uint32, changed hpack.HeaderField) []byte {
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	usual := []string{":method", "GET", ":scheme", "http", ":authority", "localhost", ":path", "/healthz"}
	for pair := range slices.Chunk(usual, 2) {
		if pair[0] != changed.Name {
			encoder.WriteField(hpack.HeaderField{Name: pair[0], Value: pair[1]})
		}
	}
	encoder.WriteField(changed)

	all := bytes.NewBufferString(http2.ClientPreface)
	out := http2.NewFramer(all, nil)
	out.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
	parts := slices.Collect(slices.Chunk(block.Bytes(), 16<<10))
	for i := range count {
		stream := 2*i + 1
		out.WriteHeaders(http2.HeadersFrameParam{StreamID: stream, EndStream: true})
		for at, part := range parts {
			out.WriteContinuation(stream, at == len(parts)-1, part)
		}
	}
	return all.Bytes()
}
