package suite

import (
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/jepsen/procs/procstest"
)

// The libraries for Python, TypeScript and Java receive batches of messages in frames. These scenarios check that a
// batch, and what can happen to its frame, makes them neither skip nor repeat anything.

// backlog is a part of the stream that arrives in three batches, with a gap and a deletion between them.
type backlog struct {
	reading reading // it starts before the events
	after   uint64  // the seq of that start
	events  []event // the last one is the end
}

func (s *scene) newBacklog() backlog {
	put := func(topic string) event { return s.put(s.message(topic, "a payload of "+topic)) }
	var b backlog
	var start client.Position
	position := s.read(dialGo(s.settings), "", put("brief"), event{Kind: end})
	must.OK(s.t, start.UnmarshalText([]byte(position)))
	b.reading = reading{Filter: s.all(), Position: position, UntilTip: true, AllowGaps: true}
	b.after = start.Seq()

	// Only the topic's next message reveals this gap. So the positions of the messages before it must remember it.
	lost := put("brief")
	b.events = append(b.events, put("a"), put("b"), put("a"))
	s.expire(lost.Topic)
	b.events = append(b.events, event{Kind: gap, message: message{Topic: lost.Topic}, Seq: lost.Seq})
	b.events = append(b.events, put("brief"), put("b"))

	deletion := event{Kind: deleted, message: message{Topic: put("gone").Topic}}
	s.admin(func(c *client.Client) error {
		done, err := admin.New(c).Delete(s.ctx, deletion.Topic)
		deletion.Seq = done.GetSeq()
		return err
	})
	withHeader := s.message("c", "")
	withHeader.Header = []byte(strings.Repeat("\xff", 200))
	b.events = append(b.events, deletion, s.put(withHeader), put("a"), event{Kind: end})
	s.awaitAllNodes()
	return b
}

// resumeEverywhere reads a backlog, and resumes from both positions that a program can save at each of its events. The
// Go client must continue from them in the same way.
func (s *scene) resumeEverywhere(b backlog, d, goClient driver) {
	s.t.Helper()
	events, o := follow(d, b.reading), b.reading
	for i, want := range b.events {
		got := <-events
		s.expect(got, want)
		if want.Kind == gap || want.Kind == end {
			continue
		}

		for _, reader := range []driver{d, goClient} {
			o.Position = got.Own
			s.receive(follow(reader, o), b.events[i+1:]...)
		}

		// The subscription's position is still before the event. It can be on either side of a gap that was reported.
		if i == 0 || b.events[i-1].Kind != gap {
			o.Position = got.Position
			s.receive(follow(d, o), b.events[i:]...)
		}
	}
}

// frames resumes from each message of a batch. It then cuts a batch's frame at each byte, and damages it.
func frames(s *scene) {
	b, goClient := s.newBacklog(), dialGo(s.settings)
	d := s.dial()
	s.resumeEverywhere(b, d, goClient)
	if _, usesGRPC := d.(goDriver); usesGRPC {
		return
	}

	for _, damages := range []bool{false, true} {
		p := &faultyProxy{node: newHTTPDriver(s.settings, false), after: b.after, damages: damages}
		server := httptest.NewServer(p)
		defer server.Close()
		d := s.newDriver(&settings{
			t: s.t, ctx: s.ctx, binary: s.binary, http: []string{server.URL}, token: s.token, tuning: tuning{GivenOnly: true},
		})

		// A client pauses after each failure, so many subscriptions share the faults.
		const readers = 24
		var all sync.WaitGroup
		for range readers {
			all.Go(func() {
				for !p.finished.Load() && !s.t.Failed() {
					s.checkWholeRead(d, b)
				}
			})
		}
		all.Wait()
	}
}

// checkWholeRead expects exactly the events of a backlog. Unlike receive, it may run in any goroutine.
func (s *scene) checkWholeRead(d driver, b backlog) {
	var got []event
	last := d.subscribe(b.reading, func(e event) { got = append(got, e) })
	got = append(got, last)
	if !slices.EqualFunc(got, b.events, func(x, y event) bool { return x.String() == y.String() }) {
		s.t.Errorf("got  %v %s\nwant %v", got, last.Text, b.events)
	}
}

// faultyProxy passes requests on to a node. In each read that starts at a backlog, it breaks the second batch at
// another byte, until it has reached the end of that frame. A gap comes directly before that batch.
type faultyProxy struct {
	node    *httpDriver
	after   uint64 // see backlog
	damages bool   // it changes the byte, instead of ending the response there

	faults   atomic.Int64
	finished atomic.Bool
}

const frameHeadBytes, eventFrame = 16, 1

func (p *faultyProxy) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	response := forward(p.node, w, r)
	defer response.Body.Close()
	w.WriteHeader(response.StatusCode)

	startsAtBacklog := strings.Contains(r.URL.Query().Get("position"), fmt.Sprintf("&seq=%d&", p.after))
	if startsAtBacklog && response.StatusCode == http.StatusOK {
		frame := passUntilSecondBatch(w, response.Body)
		if goesOn := p.writeBroken(w, frame); !goesOn {
			return
		}
	}
	io.Copy(w, response.Body)
}

// passUntilSecondBatch copies frames, and returns that of the second batch instead of copying it.
func passUntilSecondBatch(w io.Writer, body io.Reader) (frame []byte) {
	for batches := 0; batches < 2; {
		w.Write(frame)
		frame = readFrame(body)
		if binary.LittleEndian.Uint32(frame[4:]) != eventFrame {
			batches++
		}
	}
	return frame
}

// forward passes a proxy's request on to a node, and copies the headers of the response.
func forward(node *httpDriver, w http.ResponseWriter, r *http.Request) *http.Response {
	r.RequestURI = ""
	r.URL.Scheme = "https"
	r.URL.Host = node.http[0]
	response, err := node.client.Transport.RoundTrip(r)
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	maps.Copy(w.Header(), response.Header)
	return response
}

// readFrame returns the next frame of a response. If there is none, it aborts the proxy's handler.
func readFrame(body io.Reader) []byte {
	read := func(n uint32) []byte {
		b := make([]byte, n)
		if _, err := io.ReadFull(body, b); err != nil {
			panic(http.ErrAbortHandler)
		}
		return b
	}

	head := read(frameHeadBytes)
	return append(head, read(binary.LittleEndian.Uint32(head))...)
}

// writeBroken writes a frame with the next fault, and reports whether the response goes on.
func (p *faultyProxy) writeBroken(w http.ResponseWriter, frame []byte) (goesOn bool) {
	at := int(p.faults.Add(1) - 1)
	if p.damages && at > frameHeadBytes { // a checksum treats all bytes of the body alike, so a few of each field suffice
		at = frameHeadBytes + (at-frameHeadBytes)*7
	}

	switch {
	case at >= len(frame):
		p.finished.Store(true)
	case p.damages:
		frame[at] ^= 1
	default:
		w.Write(frame[:at])
		http.NewResponseController(w).Flush()
		if at%2 == 0 { // otherwise the response ends as if it were complete, as some proxies do it
			panic(http.ErrAbortHandler)
		}
		return false
	}
	w.Write(frame)
	return true
}

// proxies reads through the proxies of deploy/proxy. They must pass frames on unchanged, and without delay.
func proxies(s *scene) {
	goClient := dialGo(s.settings)
	if _, usesGRPC := s.dial().(goDriver); usesGRPC {
		return
	}

	var drivers []driver
	for file, prefix := range map[string]string{"nginx.conf": httpPrefix, "haproxy.cfg": httpPrefix, "public.conf": ""} {
		address := procstest.StartProxy(s.t, s.cluster, "../../deploy/proxy/"+file) + prefix
		drivers = append(drivers, s.newDriver(&settings{
			t: s.t, ctx: s.ctx, binary: s.binary, http: []string{address}, token: s.token, tls: s.tls,
			tuning: tuning{GivenOnly: true},
		}))
	}

	b := s.newBacklog()
	for _, d := range drivers {
		s.resumeEverywhere(b, d, goClient)
	}

	for i, d := range drivers {
		topic := fmt.Sprint("live/", i)
		events := follow(d, reading{Filter: s.root + "/" + topic})
		for _, payload := range []string{"first", "second"} { // the first must arrive before the second exists
			s.receive(events, s.put(s.message(topic, payload)))
		}
	}
}
