package suite

import (
	"bufio"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"chorale/client"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs/procstest"
)

// TestPackedBatches recovers a history from files, with each library that gets frames. The connection breaks in the
// middle of a packed batch.
func TestPackedBatches(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	binary := build(t)
	flags := []string{"--tip-size", "1MiB", "--segment-size", "1MiB", "--compact=false", "--http-prefix", httpPrefix}
	cluster := procstest.Start(t, procstest.Options{Binary: binary, Nodes: 1, Secure: true, Flags: flags})

	s := newScene(t, binary, cluster, dialGo)
	history := s.putCompressible(6000)
	wait.Until(s.ctx, pollEvery, func() bool {
		return len(must.Get(filepath.Glob(filepath.Join(cluster.Nodes[0].Dir, "segments", "*.seg")))) >= 4
	})

	all := maps.Clone(drivers)
	all["java"] = javaDialer(t)
	for _, name := range []string{"python", "asyncio", "typescript", "java"} {
		t.Run(name, func(t *testing.T) {
			p := &cuttingProxy{node: newHTTPDriver(s.settings, false)}
			server := httptest.NewServer(p)
			t.Cleanup(server.Close)
			own := &scene{root: s.root, settings: &settings{
				t: t, ctx: t.Context(), binary: binary, http: []string{server.URL}, token: s.token,
				tuning: tuning{GivenOnly: true},
			}}

			d := all[name](own.settings)
			positions := own.readWithPositions(d, history)
			mustAsk := name == "typescript" || name == "java"
			if n := p.packed.Load(); n <= cutPackedFrame && (mustAsk || p.asked.Load()) {
				t.Errorf("the client got %d packed batches, want some before and after the cut", n)
			}

			middle := len(history) / 2
			own.read(d, positions[middle], append(history[middle+1:], event{Kind: end})...)
		})
	}
}

// putCompressible publishes messages of about 900 bytes, and returns the events that deliver them.
func (s *scene) putCompressible(count int) []event {
	history := make([]event, count)
	s.admin(func(c *client.Client) error {
		p := must.Get(c.Publisher(client.PublisherOptions{}))
		var results []*client.Result
		for i := range history {
			m := s.message(fmt.Sprint("t", i%7), strings.Repeat(fmt.Sprintf(`{"order":%d}`, i), 60+i%10))
			if i%3 == 0 {
				m.Header = fmt.Appendf(nil, "\xff%d", i)
			}
			history[i].message = m
			results = append(results, p.Publish(s.ctx, goMessage(m)))
			if i%100 == 0 { // a file ends only between requests
				must.OK(s.t, p.Flush(s.ctx))
			}
		}

		for i, result := range results {
			history[i] = s.acked(goOutcome(result.Wait(s.ctx)), history[i].message)
		}
		must.OK(s.t, p.Close(s.ctx))
		return nil
	})
	return history
}

// readWithPositions expects exactly these messages, and returns their own positions. While the program handles a
// message, the subscription's position must be that of the message before.
func (s *scene) readWithPositions(d driver, history []event) (positions []string) {
	seqOf := func(text string) uint64 {
		var position client.Position
		must.OK(s.t, position.UnmarshalText([]byte(text)))
		return position.Seq()
	}

	events := follow(d, reading{Filter: s.all(), UntilTip: true})
	for i, want := range history {
		got := <-events
		s.expect(got, want)
		if seqOf(got.Own) != want.Seq || (i > 0 && seqOf(got.Position) != history[i-1].Seq) {
			s.t.Fatalf("seq %d has the position %s, and the subscription has %s", want.Seq, got.Own, got.Position)
		}
		positions = append(positions, got.Own)
	}
	s.receive(events, event{Kind: end})
	return positions
}

// cuttingProxy passes requests on to a node. It counts the packed batches, and breaks the connection within one.
type cuttingProxy struct {
	node   *httpDriver
	asked  atomic.Bool // for packed batches
	packed atomic.Int32
}

const (
	packedFrameKind = 4
	cutPackedFrame  = 2 // counted from 1
)

func (p *cuttingProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	response := forward(p.node, w, r)
	defer response.Body.Close()
	w.WriteHeader(response.StatusCode)
	if response.StatusCode != http.StatusOK || !strings.Contains(r.Header.Get("Accept"), "packed=zstd") {
		io.Copy(w, response.Body)
		return
	}

	p.asked.Store(true)
	for body := bufio.NewReader(response.Body); ; {
		if _, err := body.Peek(1); err != nil {
			return
		}

		frame := readFrame(body)
		isPacked := binary.LittleEndian.Uint32(frame[4:]) == packedFrameKind
		if isPacked && p.packed.Add(1) == cutPackedFrame {
			w.Write(frame[:len(frame)/2])
			http.NewResponseController(w).Flush()
			panic(http.ErrAbortHandler)
		}
		w.Write(frame)
	}
}
