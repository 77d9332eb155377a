package suite

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	mathrand "math/rand/v2"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"chorale/internal/must"
	"chorale/internal/wait"
)

// httpDriver does what docs/reference/http.md says, with HTTP/1.1 and NDJSON.
type httpDriver struct {
	*settings
	client *http.Client
	node   atomic.Int64
}

func newHTTPDriver(s *settings, http2 bool) *httpDriver {
	config, err := s.tls.ClientConfig()
	must.OK(s.t, err)
	transport := &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: http2}
	return &httpDriver{settings: s, client: &http.Client{Transport: transport}}
}

func dialHTTP(s *settings) driver { return newHTTPDriver(s, false) }

// object has the fields of all JSON objects that the drivers read.
type object struct {
	Event, Topic, Payload, Position, Throttled string
	PayloadBase64                              []byte `json:"payload_base64"`
	Headers                                    []struct {
		Value       string
		ValueBase64 []byte `json:"value_base64"`
	}
	Seq, Last, Instance uint64
	LastNumber          uint64 `json:"last_number"`
	Duplicate, Retry    bool
	Cause, Filter       string
	Code, Message       string
	RetryAfter          float64 `json:"retry_after"`
	Slot, Lease         uint64
	MemberID            string `json:"member_id"`

	nextNumber uint64 // from the header Chorale-Next-Number, or 0
}

func parse(text []byte) (o object) {
	if err := json.Unmarshal(text, &o); err != nil {
		return object{Code: "not JSON", Message: string(text)}
	}
	return o
}

var kindOfCode = map[string]string{
	"UNAUTHENTICATED": denied, "DENIED": denied, "EXPIRED": expired, "FENCED": fenced, "INVALID": invalid,
	"TOO_COSTLY": invalid, "WHERE_FAILED": invalid,
	"NO_MESSAGE": noMessage, "NUMBER_GAP": numberGap, "NUMBER_REUSED": numberReused, "OTHER_CLUSTER": otherCluster,
	"BEYOND_END": outOfRange, "POSITION_LOST": outOfRange, "QUOTA_EXCEEDED": overQuota, "CHANGED": changed,
	"NO_GROUP": noGroup,
}

// or returns the object's error if it has one, and otherwise e.
func (o object) or(e event) event {
	if o.Code != "" {
		return event{Kind: cmp.Or(kindOfCode[o.Code], unexpected), Text: o.Code + ": " + o.Message}
	}
	return e
}

func (o object) delivery() event {
	m := message{Topic: o.Topic, Payload: append(o.PayloadBase64, o.Payload...)}
	for _, h := range o.Headers {
		m.Header = append(h.ValueBase64, h.Value...)
	}
	return o.or(event{Kind: delivered, Seq: o.Seq, message: m})
}

// send makes one request. It returns either a successful response or an error object.
func (d *httpDriver) send(method, target string, header http.Header, body []byte) (*http.Response, object) {
	if query, isRead := strings.CutPrefix(target, "messages?"); isRead && len(query) > 40<<10 {
		method, target, body = "POST", "read", []byte(query)
	}

	address := d.http[int(d.node.Load())%len(d.http)]
	q, err := http.NewRequestWithContext(d.ctx, method, "https://"+address+"/v1/"+target, bytes.NewReader(body))
	if err != nil {
		return nil, object{Code: "bad request", Message: err.Error()}
	}
	if header != nil {
		q.Header = header.Clone()
	}
	if d.token != "" && d.client.Jar == nil {
		q.Header.Set("Authorization", "Bearer "+d.token)
	}
	r, err := d.client.Do(q)
	if err != nil {
		return nil, broken(err)
	}
	if r.StatusCode >= 300 {
		return nil, readObject(r)
	}
	return r, object{}
}

func broken(err error) object { return object{Code: "broken", Message: fmt.Sprint(err), Retry: true} }

func readObject(r *http.Response) object {
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	if err != nil {
		return broken(err)
	}

	o := parse(text)
	fmt.Sscan(r.Header.Get("Chorale-Next-Number"), &o.nextNumber)
	return o
}

// again reports whether to repeat a request after this answer, and waits until it's time.
func (d *httpDriver) again(o object) bool {
	switch {
	case !o.Retry:
		return false
	case o.Code == "QUOTA_EXCEEDED":
		d.throttled.Store(true)
	default:
		d.outage.Store(true)
		d.node.Add(1)
	}
	pause := min(max(time.Duration(o.RetryAfter*float64(time.Second)), pollEvery), time.Second)
	return wait.For(d.ctx, time.After(pause))
}

// call repeats a request until it has a final answer, or until the limit has passed, if there is one.
func (d *httpDriver) call(method, target string, header http.Header, body []byte, limit time.Duration) object {
	for began := time.Now(); ; {
		r, o := d.send(method, target, header, body)
		if r != nil {
			o = readObject(r)
		}
		if limit > 0 && time.Since(began) > limit || !d.again(o) {
			return o
		}
	}
}

// open takes over a producer.
func (d *httpDriver) open(producer string) object {
	target := "producers/" + url.PathEscape(producer)
	o := d.call("GET", target, nil, nil, 0)
	if o.Code != "" {
		return o
	}
	return d.call("POST", fmt.Sprint(target, "?instance=", o.Instance+1<<10+mathrand.Uint64N(1<<19)), nil, nil, 0)
}

func (d *httpDriver) publisher(o publishing) func(message) event {
	var opened object
	if o.Producer != "" {
		opened = d.open(o.Producer)
	}
	producer := cmp.Or(o.Producer, rand.Text())
	number := cmp.Or(o.FirstNumber, opened.LastNumber+1)
	return func(m message) event {
		if opened.Code != "" {
			return opened.or(event{})
		}
		header := http.Header{
			"Chorale-Producer": {producer},
			"Chorale-Instance": {fmt.Sprint(opened.Instance)},
			"Chorale-Number":   {fmt.Sprint(number)},
		}
		target := "messages/" + url.PathEscape(m.Topic)
		query := url.Values{}
		if len(m.Header) > 0 {
			query.Set("header", "h="+string(m.Header))
		}
		if m.Unchanged != "" {
			query.Set("unchanged", m.Unchanged)
			query.Set("since", fmt.Sprint(m.Since))
		}
		if len(query) > 0 {
			target += "?" + query.Encode()
		}
		answer := d.call("POST", target, header, m.Payload, o.GiveUpAfter)
		number = cmp.Or(answer.nextNumber, number)
		return answer.or(ack(answer.Seq, answer.Duplicate))
	}
}

func (d *httpDriver) latest(topic string) event {
	return d.call("GET", "messages/"+url.PathEscape(topic), nil, nil, 0).delivery()
}

func (o reading) target() string {
	q := url.Values{"filter": o.filters(), "allow_gaps": {fmt.Sprint(o.AllowGaps)}}
	if o.Position != "" {
		q.Set("position", o.Position)
	}
	if o.StopAtDeleted {
		q.Set("stop_at_deleted", "true")
	}
	if o.Where != "" {
		q.Set("where", o.Where)
	}
	if o.WhereErrors != "" {
		q.Set("where_errors", o.WhereErrors)
	}
	if o.UntilTip {
		q.Set("until", "tip")
	}
	return "messages?" + strings.NewReplacer("%2F", "/", "%2A", "*", "+", "%20").Replace(q.Encode())
}

// handle reports an event of a subscription.
func (d *httpDriver) handle(o object, report func(event)) {
	switch {
	case o.Event == "message":
		report(o.delivery())
	case o.Event == "expired" && o.Cause == "replaced":
		report(event{Kind: replaced, message: message{Topic: o.Topic}, Seq: o.Last})
	case o.Event == "deleted":
		report(event{Kind: deleted, message: message{Topic: o.Filter}, Seq: o.Seq})
	case o.Event == "expired":
		report(event{Kind: gap, message: message{Topic: o.Topic}, Seq: o.Last})
	case o.Throttled != "":
		d.throttled.Store(true)
	}
}

// eachLine passes the complete lines of a stream to f, and closes the stream.
func eachLine(stream io.ReadCloser, f func(string)) {
	defer stream.Close()
	lines := bufio.NewReader(stream)
	for line, err := lines.ReadString('\n'); err == nil; line, err = lines.ReadString('\n') {
		f(strings.TrimSuffix(line, "\n"))
	}
}

func (d *httpDriver) subscribe(o reading, report func(event)) event {
	for {
		r, last := d.send("GET", o.target(), nil, nil)
		if r != nil {
			eachLine(r.Body, func(line string) {
				last = parse([]byte(line))
				d.handle(last, report)
				o.Position = cmp.Or(last.Position, o.Position)
			})
			if last.Event != "end" && last.Event != "error" {
				last = broken(io.ErrUnexpectedEOF)
			}
		}
		if !d.again(last) {
			e := last.or(event{Kind: end})
			e.Position = o.Position
			return e
		}
	}
}

// sseDriver does what a web page does: it uses HTTP/2, a cookie and an EventSource.
type sseDriver struct{ *httpDriver }

func dialSSE(s *settings) driver {
	d := newHTTPDriver(s, true)
	d.client.Jar, _ = cookiejar.New(nil)
	if s.token != "" {
		r, o := d.send("POST", "session", nil, fmt.Appendf(nil, `{"token":%q}`, s.token))
		if r == nil {
			s.t.Fatalf("sign in: %s", o.Message)
		}
		r.Body.Close()
	}
	return sseDriver{d}
}

// subscribe reconnects like an EventSource: to the same URL, whatever the events say, until the status isn't 200.
func (d sseDriver) subscribe(o reading, report func(event)) event {
	header := http.Header{"Accept": {"text/event-stream"}}
	last := event{Kind: unexpected, Text: "the EventSource stopped without a last event"}
	for position := o.Position; ; {
		r, failure := d.send("GET", o.target(), header, nil)
		if r != nil && r.StatusCode == http.StatusOK {
			failure = broken(io.ErrUnexpectedEOF)
			fields := map[string]string{}
			eachLine(r.Body, func(line string) {
				if name, value, _ := strings.Cut(line, ": "); line != "" {
					fields[name] = value
					return
				}
				e := parse([]byte(fields["data"]))
				d.handle(e, report)
				header.Set("Last-Event-ID", fields["id"])
				if fields["event"] == "end" || fields["event"] == "error" {
					last = e.or(event{Kind: end})
					failure.Code = cmp.Or(e.Code, failure.Code)
				} else {
					position = fields["id"]
				}
			})
		} else if r != nil {
			r.Body.Close()
		}
		if !d.again(failure) {
			last = failure.or(last)
			last.Position = position
			return last
		}
	}
}
