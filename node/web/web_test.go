package web

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/internal/verify"
	"chorale/node/service"
)

const sse = "Accept: " + sseType

func TestPublish(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want("GET /v1/messages/a", "404...NO_MESSAGE")
	s.want("POST /v1/messages/a?expect=0&header=k=v=w&header=%ff=%fe x=1", `201...{"seq":1}`)
	s.want("GET /v1/messages/a",
		`200..."headers":[{"key":"k","value":"v=w"},{"key_base64":"/w==","value_base64":"/g=="}],"payload":"x=1"}`)
	s.want("POST /v1/messages/a?expect=0", `412..."last_seq":1`)

	const full = `{"topic":"b","payload_base64":"/w==","headers":[{"key":"k","value":""}],"expect":0}`
	validate(t, at(spec(), "components", "schemas", "Message"), full)
	const batch, p, n = full + "\n" + `{"topic":"c"}{"topic":"a","expect":9}`, "Chorale-Producer: p", "Chorale-Number: "
	s.want("POST /v1/messages?atomic=1 "+batch, `412..."index":2`)
	s.want("POST /v1/messages "+batch, `409...PRODUCER_UNKNOWN..."next_number":1`, p, n+"2")
	s.want("POST /v1/messages "+batch, `207...{"seq":2}...{"seq":3}..."index":2`, p, n+"1")
	s.want("POST /v1/messages/c", `200...{"seq":3,"duplicate":true}`, p, n+"2")
	s.want("POST /v1/messages/c", `409...NUMBER_GAP..."next_number":4`, p, n+"5")
	s.want("POST /v1/messages/c", "400", p)
	s.want("POST /v1/messages/c", "409...OTHER_CLUSTER", "Chorale-Cluster: other")
	s.want("GET /v1/messages/c", "200...Chorale-Cluster:[")
	s.want(`POST /v1/messages?atomic=true {"topic":"c"}{"topic":"c"}`, `201...{"seq":4}`, p, n+"4")
	s.want("GET /v1/producers/p", `200...{"instance":0,"last_number":4}`)
	s.want("POST /v1/messages/c "+strings.Repeat("x", 1<<20+1), `413..."limit":1048576`)
	for range 6 { // pushes the first messages out of the tip
		s.want("POST /v1/messages/large "+strings.Repeat("x", 200<<10), "201")
	}
	s.want("GET /v1/messages/b", `200..."value":""}],"payload_base64":"/w=="}`)
	s.want("GET /v1/messages/c", `200..."seq":5,"prev":4..."payload":""`)

	for path, name := range map[string]string{
		"a/../b": "a/../b", "a/./b": "a/./b", "../../x": "../../x", "a%2F..": "a/..", "%2541%3F%20+": "%41? +",
	} {
		s.want("POST /v1/messages/"+path, "201")
		s.want("GET /v1/messages/"+path, `200..."topic":"`+name+`"`)
	}
	s.want("POST //v1/messages/a/../b", "404...UNKNOWN_PATH")
	s.want("PUT /v1/messages", "405...Allow:[POST, GET]")
	for _, request := range malformed {
		s.want(request, `400..."code":"INVALID"`)
	}
}

func TestUnchanged(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want("POST /v1/messages/a/1?unchanged=a/**&since=0", `201...{"seq":1}`)
	s.want("POST /v1/messages/a/2?unchanged=b&unchanged=a/*&since=0", `412...CHANGED..."index":0,"last_seq":1`)
	s.want("POST /v1/messages/a/2?unchanged=b&since=9", `412...CHANGED...after the end of the stream`)
	const guarded = `{"topic":"a/2","unchanged":["a/*"],"since":1}`
	validate(t, at(spec(), "components", "schemas", "Message"), guarded)
	s.want("POST /v1/messages "+guarded+guarded, `207...{"seq":2}...CHANGED..."index":1,"last_seq":2`)
	var many string
	for i := range 4097 {
		many += fmt.Sprintf(`{"topic":"m/%d"}`, i)
	}
	s.want("POST /v1/messages?atomic=true "+many, "201")
	s.want("POST /v1/messages/a?unchanged=m/*/none&since=0", `412...TOO_OLD..."index":0}`)
	s.want("POST /v1/messages "+strings.Repeat(guarded, 17), "400...17 of them with wildcards")
}

func TestProducers(t *testing.T) {
	s := newSite(t, newNode(t), false)
	const p, n, i = "Chorale-Producer: p", "Chorale-Number: ", "Chorale-Instance: "
	s.want(`POST /v1/messages {"topic":"a"}{"topic":"b"}`, "201", p, n+"1")
	s.want("POST /v1/messages/b other", `409...NUMBER_REUSED..."number":2,"next_number":3`, p, n+"2")
	s.want(`POST /v1/messages {"topic":"c"}{"topic":"new"}`, "409...NUMBER_REUSED", p, n+"2")
	s.want(`POST /v1/messages?atomic=true {"topic":"a"}{"topic":"b"}`, "409...NUMBER_REUSED", p, n+"1")
	s.want(`POST /v1/messages {"topic":"b"}{"topic":"c"}`, `201...{"seq":2,"duplicate":true}...{"seq":3}`, p, n+"2")

	for range 2 {
		s.want("POST /v1/producers/p?instance=5", `200...{"instance":5,"last_number":3}`)
	}
	s.want("POST /v1/producers/p?instance=4", "409...FENCED")
	s.want("POST /v1/messages/d", "409...FENCED", p, n+"4")
	s.want("POST /v1/messages/d", `201...{"seq":4}`, p, n+"4", i+"5")
	s.want("POST /v1/producers/p", `200..."last_number":4`)
	s.want("POST /v1/messages/d", "409...FENCED", p, n+"5", i+"5")
	s.want("POST /v1/messages/d", "400", i+"5")

	const q, refused = "Chorale-Producer: q", `{"topic":"a","expect":0}`
	s.want("POST /v1/messages/a?expect=0", "412", q, n+"1")
	s.want("POST /v1/messages?atomic=true "+refused, "412", q, n+"1")
	// the response is too long to validate
	r := s.open("POST /v1/messages "+strings.Repeat(`{"topic":"a"}`, 1<<16), q, n+"2")
	r.Body.Close()
	s.want("POST /v1/messages/a?expect=0", "410...OUTCOME_FORGOTTEN", q, n+"1")
	s.want("POST /v1/messages "+refused, "207...OUTCOME_FORGOTTEN", q, n+"1")
}

var malformed = []string{
	"POST /v1/messages/a//b", "POST /v1/messages/a/", "POST /v1/messages/", "POST /v1/messages/a?",
	"POST /v1/messages/a?b",
	"POST /v1/messages/%ff",
	"POST /v1/messages/a?unchanged=a", "POST /v1/messages/a?since=0", "POST /v1/messages/a?unchanged=a*&since=0",
	`POST /v1/messages {"topic":"a","unchanged":["a"]}`, `POST /v1/messages {"topic":"a","unchanged":[],"since":0}`,
	`POST /v1/messages {"topic":"a","unchanged":"a","since":0}`, `POST /v1/messages {"topic":"a","since":0}`,
	"POST /v1/messages/a?expect=", "POST /v1/messages/a?expect=1&expect=2", "POST /v1/messages/a?header==v",
	"POST /v1/messages", "POST /v1/messages null", `POST /v1/messages {"topic":"a"}{`,
	`POST /v1/messages {"topic":"a","data":""}`,
	`POST /v1/messages {"topic":"a","payload":"x","payload_base64":"eA=="}`, "POST /v1/messages {\"topic\":\"\xff\"}",
	`POST /v1/messages {"topic":"a","headers":{"k":"v"}}`, `POST /v1/messages?atomic {"topic":"a"}`,
	"GET /v1/messages/**", "GET /v1/messages", "GET /v1/messages?filter=**/a", "GET /v1/messages?filter=a&from=0",
	"GET /v1/messages?filter=a&from=1&after=1", "GET /v1/messages?filter=a&until=2x", "GET /v1/messages?filter=a&wait=3",
	"GET /v1/messages?filter=a&cluster=%ff", "GET /v1/topics?limit=10001", "GET /v1/topics?filter=%ff",
	"GET /v1/status?token=x",
	"GET /v1/messages?filter=a&last=1&after=1", "GET /v1/messages?filter=a&last=1000001", "GET /v1/messages/a?stale=maybe",
	"GET /v1/producers/", `POST /v1/session {"token":"a;b"}`,
}

// TestAgeUsesClusterTime reads from a node whose clock is three hours slow.
func TestAgeUsesClusterTime(t *testing.T) {
	s := newSite(t, newNode(t), true)
	s.Config.Handler.(*Handler).Now = func() time.Time { return time.Now().Add(3 * time.Hour) }
	s.want(`POST /v1/messages {"topic":"a"}`, "201")
	for age, count := range map[string]int{"-2h": 0, "-4h": 1} {
		if body := s.want("GET /v1/messages?filter=a&until=tip&from="+age, "200"); strings.Count(body, `"message"`) != count {
			t.Errorf("%s: want %d messages, got %s", age, count, body)
		}
	}
}

// TestSurrogates checks that no escape in a batch is silently replaced.
func TestSurrogates(t *testing.T) {
	s := newSite(t, newNode(t), true)
	for payload, want := range map[string]string{
		`\ud83d\ude00`: "201", `\\ud83d`: "201", `\ud7ff\ufffd`: "201",
		`x\ud83d`: "400", `\uDE00`: "400", `\ud83d\ud83d\ude00`: "400", `\\\ud83d`: "400", `\ud83d\n`: "400", `\ud8`: "400",
	} {
		s.want(`POST /v1/messages {"topic":"a","payload":"`+payload+`"}`, want)
	}
}

func TestRead(t *testing.T) {
	node := newNode(t)
	s := newSite(t, node, true)
	s.want(`POST /v1/messages {"topic":"a"}{"topic":"a-b"}{"topic":"a/b"}{"topic":"a"}{"topic":"c"}`, "201")
	const get = "GET /v1/messages?filter=a/**&"
	for query, count := range map[string]int{
		"until=tip":             3,
		"until=3":               2,
		"limit=1":               1,
		"after=3&until=tip":     1,
		"from=3&until=tip":      2,
		"from=-3d&until=tip":    3,
		"filter=c&until=tip":    4,
		"from=latest&until=tip": 2,
		"last=2&until=tip":      2,
		"last=9&until=tip":      3,
		"last=0&until=tip":      0,
		"last=1&until=3":        1,
		"stale=true&until=tip":  3,
		"from=tip&wait=1ms":     0,
		"from=0001-01-01T00:00:00+01:00&until=tip": 3,
		"from=9999-01-01T00:00:00Z&until=tip":      0,
	} {
		if body := s.want(get+query, `200..."opened"..."end"`); strings.Count(body, `"message"`) != count {
			t.Errorf("%s: want %d messages, got %s", query, count, body)
		}
	}
	s.want(get+"after=9", `416..."last_seq":5`)
	s.want(get+"after=3&epoch=1", "416...POSITION_LOST")
	s.want(get+"after=0&epoch=1&until=tip", "200...message\nid: chorale1:...seq=4&", sse, "Last-Event-ID: 3")
	s.want(get+"cluster="+strings.Repeat("ab", 16), "409...OTHER_CLUSTER")
	s.want(get+"from=1&until=tip", "200...opened\n...seq=3&...message\n...seq=4&...progress\n...seq=5&...end\nid: end\n",
		sse, "Last-Event-ID: 3")
	s.want(get+"after=9", "200...error\nid: end\n...BEYOND_END", sse)
	s.want(get, "204", sse, "Last-Event-ID: end")

	const backwardSearch = "backward=true&where=headers.missing==%27%27"
	s.want(get+backwardSearch, `200..."warning"`, sse)
	if body := s.want(get+backwardSearch, `200..."end"`, sse, "Last-Event-ID: 4"); strings.Contains(body, "warning") {
		t.Errorf("a resumed search warns: %s", body)
	}

	s.want("GET /v1/topics?limit=2", `200..."next":"a-b"..."a"..."a-b"`)
	s.want("GET /v1/topics?limit=2&after=a-b", `200...{"topics":[{..."name":"a/b"..."last_seq":5...}]}`)
	s.want("GET /v1/topics?limit=1&depth=1", `200..."next":"a"..."name":"a"..."published_messages":3,"topics":2`)
	s.want("GET /v1/topics?filter=none", `200...{"topics":[]}`)
	s.want("GET /v1/explain?filter=a/**", `200..."source":"tip"..."total"`)
	s.want("GET /v1/status", `200..."last_seq":5,"last_time":"2`)
	s.want("GET /v1/openapi.json", "200...Content-Length:[")

	live := s.open(get + "from=tip&limit=1")
	future := s.open(get+"from=2200-01-01T00:00:00Z&until=6", sse)
	s.want("POST /v1/messages/a", "201")
	s.finish(live, `200..."seq":6,"prev":4`)
	s.finish(future, "200...opened\n...&time=...progress\n...seq=6&time=")
	live = s.open(get+"from=tip", sse)
	node.End()
	s.finish(live, "200...error\nid: chorale1:...seq=6&...shutting down")
}

func TestExpired(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want(`POST /v1/messages {"topic":"a/x"}{"topic":"b"}{"topic":"a/y"}`, "201")
	s.want("POST /v1/retention?filter=a/**&age=1ns", "200")
	must.Eventually(t, "a/y expires",
		func() bool { return strings.Contains(s.want("GET /v1/messages/a/y", ""), "NO_MESSAGE") })
	s.want("DELETE /v1/retention?filter=a/**", "200")
	s.want("POST /v1/messages/a/x", "201")
	const get = "GET /v1/messages?filter=**&until=tip"
	if body := s.want(get, `200..."seq":2..."seq":4..."end"`); strings.Contains(body, "expired") {
		t.Errorf("a read from the first message has a gap: %s", body)
	}
	s.want(get+"&after=0",
		`200..."trimmed"..."seq":2..."code":"EXPIRED"...allow_gaps=true..."topic":"a/y","after":0,"last":3,`)
	s.want(get+"&after=0&allow_gaps=true", `200..."seq":2..."last":3,...:"a/y"..."last":1,...:"a/x"..."prev":1`)
	// Only seq 4 reveals the gap in a/x. A reader that stops at seq 2 and resumes there must be told.
	const two = "GET /v1/messages?filter=a/x&filter=b&after=0"
	id := lastID(s.want(two+"&limit=1", "200", sse))
	s.want(two, "200...error\nid: end\n...EXPIRED...a/x", sse, "Last-Event-ID: "+id)
}

// TestResumeBeforeTheOldestMessage saves positions before a subtree's oldest message, which then expires.
func TestResumeBeforeTheOldestMessage(t *testing.T) {
	s := newSite(t, newNode(t), false)
	expire := func(filter, name string) {
		s.want("POST /v1/retention?age=1ns&filter="+filter, "200")
		must.Eventually(t, name+" expires",
			func() bool { return strings.Contains(s.want("GET /v1/messages/"+name, ""), "NO_MESSAGE") })
		s.want("DELETE /v1/retention?filter="+filter, "200")
	}
	s.want(`POST /v1/messages {"topic":"b"}{"topic":"b"}{"topic":"a/old"}`, "201")
	expire("a/**", "a/old")
	s.want("POST /v1/messages/a/new", "201")

	const get = "GET /v1/messages?filter=**&until=tip"
	body := s.want(get+"&limit=1", "200", sse)
	ids := []string{regexp.MustCompile(`chorale1:[^"\s]*`).FindString(body), lastID(body)}
	if !strings.Contains(ids[0], "seq=0&") || !strings.Contains(ids[1], "seq=1&") {
		t.Fatalf("want the positions before and after the first message, got %q", ids)
	}
	for _, id := range ids {
		s.want(get+"&position="+url.QueryEscape(id), `200..."seq":2..."seq":4..."end"`)
	}
	expire("a/**", "a/new")
	for _, id := range ids {
		s.want(get+"&position="+url.QueryEscape(id), `200..."seq":2..."code":"EXPIRED"..."topic":"a/new"`)
	}
}

// lastID returns the last position among server-sent events.
func lastID(body string) string {
	ids := regexp.MustCompile(`id: (chorale1:.*)`).FindAllStringSubmatch(body, -1)
	return ids[len(ids)-1][1]
}

func TestEventIDIsAPosition(t *testing.T) {
	s, other := newSite(t, newNode(t), false), newSite(t, newNode(t), false)
	for _, one := range []site{s, other} {
		one.want(`POST /v1/messages {"topic":"a"}{"topic":"a"}{"topic":"a"}`, "201")
	}
	const get = "GET /v1/messages?filter=a&until=tip"
	id := lastID(s.want(get+"&limit=1", "200", sse))
	s.want(get, `200..."after_seq":1`, sse, "Last-Event-ID: "+id)
	s.want(get+"&lastEventId="+url.QueryEscape(id), `200..."after_seq":1`, sse)
	s.want(get+"&position="+url.QueryEscape(id), `200..."after_seq":1`)
	s.want(get+"&position="+url.QueryEscape(id)+"&after=1", "400")
	full, _ := verify.ParsePosition(id)
	full.Seq = 0
	full.Filters = []string{"a"}
	full.FiltersSum = ""
	onlyPosition := "GET /v1/messages?until=tip&position=" + url.QueryEscape(full.String())
	s.want(onlyPosition, `200..."after_seq":1`, sse, "Last-Event-ID: "+id)
	s.want(get+"&filter=b&position="+url.QueryEscape(id), "400...other filters")
	s.want(get, "400...was changed", sse, "Last-Event-ID: "+strings.Replace(id, "seq=1", "seq=2", 1))
	other.want(get, "200...error\nid: end\n...OTHER_CLUSTER", sse, "Last-Event-ID: "+id)

	lost, err := verify.ParsePosition(id)
	must.OK(t, err)
	lost.Epoch++ // as if the cluster's disks had been rolled back
	s.want(get, "200...error\nid: end\n...POSITION_LOST", sse, "Last-Event-ID: "+lost.String())

	// A reconnect among the latest values continues with the same state.
	s.want(`POST /v1/messages {"topic":"a/b"}{"topic":"a/b"}`, "201")
	const latest = "GET /v1/messages?filter=a/**&from=latest"
	id = lastID(s.want(latest+"&limit=1", `200..."seq":3`, sse))
	s.want(latest+"&limit=1", `200..."message","seq":5`, sse, "Last-Event-ID: "+id)
}

// gate is an Authenticator that refuses all callers with the result of a function.
type gate func(service.Credentials) error

func (gate) Cluster() string { return "" }

func (g gate) Authenticate(_ context.Context, c service.Credentials, _ service.Call) (*service.Caller, error) {
	return nil, g(c)
}

func refusal(kind service.Kind, message string) error {
	return &service.Error{Kind: kind, Message: message}
}

func TestCredentials(t *testing.T) {
	s := newSite(t, gate(func(c service.Credentials) error {
		if !c.TLS.HandshakeComplete || !strings.HasPrefix(c.Address, "127.") || c.Forwarded || c.OnBehalf != nil {
			t.Errorf("wrong credentials: %+v", c)
		}
		switch c.Authorization {
		case "Bearer weak":
			return refusal(service.Denied, "no")
		case "Bearer noisy":
			return refusal(service.Exhausted, "no")
		}
		return refusal(service.Unauthenticated, "no")
	}), true)
	for _, request := range []string{
		"POST /v1/messages/a", "POST /v1/messages", "GET /v1/messages?filter=a", "GET /v1/messages/a", "GET /v1/producers/p",
		"GET /v1/topics", "GET /v1/explain?filter=a", "GET /v1/status",
	} {
		s.want(request, "401...Www-Authenticate:[Bearer", sse)
		s.want(request, "403...DENIED", "Cookie: chorale_token=weak", api.ForwardedKey+": 1")
		s.want(request, "429...Retry-After", "Cookie: chorale_token=weak", "Authorization: Bearer noisy")
	}
	s.want("GET /v1/messages?filter=a", "200...retry: 1000\nevent: error\nid: 7\n", sse, "Last-Event-ID: 7",
		"Authorization: Bearer noisy")
	s.want(`POST /v1/session {"token":"wrong"}`, "401", "Cookie: chorale_token=weak")
	s.want("POST /v1/session "+strings.Repeat("x", maxSignInBytes+1), "413")
	s.want("DELETE /v1/session", "204...Max-Age=0", "Host: any.example")
}

// TestAuthenticationComesFirst sends each route a query, a position and a body that it would refuse if it looked.
func TestAuthenticationComesFirst(t *testing.T) {
	h := &Handler{Service: gate(func(service.Credentials) error { return refusal(service.Unauthenticated, "no") })}
	publicRoutes := []string{
		"POST /v1/session", "DELETE /v1/session", "GET /v1/login", "POST /v1/login", "GET /v1/openapi.json",
	}

	for _, r := range routes {
		q := httptest.NewRequest(r.method, r.path+"?%", iotest.ErrReader(errors.New("it was read")))
		q.Header.Set("Last-Event-ID", "wrong")
		w := httptest.NewRecorder()
		h.ServeHTTP(w, q)

		if refused := w.Code == http.StatusUnauthorized; refused == slices.Contains(publicRoutes, r.method+" "+r.path) {
			t.Errorf("%s %s: %d %s", r.method, r.path, w.Code, w.Body)
		}
	}
}

// deadlines is a response that records its time limits.
type deadlines struct {
	http.ResponseWriter
	read, write time.Time
}

func (d *deadlines) SetReadDeadline(t time.Time) error  { d.read = t; return nil }
func (d *deadlines) SetWriteDeadline(t time.Time) error { d.write = t; return nil }

func TestAllPathsHaveDeadlines(t *testing.T) {
	for _, path := range []string{"/healthz", "/v1/openapi.json"} {
		h := &Handler{Next: http.NotFoundHandler()}
		w := &deadlines{ResponseWriter: httptest.NewRecorder()}
		h.ServeHTTP(w, httptest.NewRequest("GET", path, strings.NewReader("x")))
		if w.read.IsZero() || w.write.IsZero() {
			t.Errorf("%s: read until %v, write until %v", path, w.read, w.write)
		}
	}
}

// TestSlowBodyCanFinish reads a byte per minute. Only a body that has its turn gets more time for that.
func TestSlowBodyCanFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &deadlines{ResponseWriter: httptest.NewRecorder()}
		x := &exchange{w: w, r: httptest.NewRequest("POST", "/v1/messages", nil)}
		body := patientBody{strings.NewReader("abc"), x}
		timeLeft := func() time.Duration {
			time.Sleep(time.Minute)
			must.Get(body.Read(make([]byte, 1)))
			return time.Until(w.read)
		}

		x.limitRead()
		must.Equal(t, timeLeft(), 0)
		must.OK(t, x.awaitTurn(func(context.Context) error { return nil }))
		must.Equal(t, timeLeft(), readLimit)
		must.Equal(t, timeLeft(), readLimit)
	})
}

func TestOtherSites(t *testing.T) {
	s := newSite(t, nil, false)
	const evil, cross = "Origin: https://evil.example", "Sec-Fetch-Site: cross-site"
	for _, path := range []string{"/v1/status", "/metrics", "/debug/pprof/cmdline"} {
		s.want("GET "+path, "403...FOREIGN_HOST", "Host: localhost.evil.example:7071", "Accept-Encoding: gzip, deflate")
	}
	if r := s.open("GET /readyz", "Host: balancer.example"); r.Body.Close() != nil ||
		r.StatusCode == http.StatusForbidden {
		t.Errorf("a health check: %s", r.Status)
	}
	for _, host := range []string{"localhost:1", "[::1]:1", "N1"} {
		s.want("DELETE /v1/session", "204", "Host: "+host)
	}
	s.want("POST /v1/messages/a", "403...FOREIGN_ORIGIN", evil)
	s.want("POST /v1/session", "403...FOREIGN_ORIGIN", cross)
	s.want("OPTIONS /v1/messages", "403", evil)
	s.want("GET /v1/openapi.json", "200 map[Cache-Control", evil) // no Access-Control headers
	s.want("OPTIONS /v1/messages", "204...Authorization...Allow-Origin:["+friend, "Origin: "+friend)
	s.want("GET /v1/openapi.json", "200 map[Access-Control-Allow-Origin", "Origin: "+friend) // no Allow-Credentials
	for _, request := range []string{"POST /v1/session", "DELETE /v1/session", "POST /v1/login"} {
		s.want(request, "403...own origin", "Origin: "+friend, cross)
	}
	for _, origin := range []string{
		friend, "", "*", "null", friend + "/", "https://*.example", "https://A.example", "a.example",
	} {
		if err := CheckOrigin(origin); (err == nil) != (origin == friend) {
			t.Errorf("origin %q: %v", origin, err)
		}
	}
}

// FuzzRequest checks that each request gets a response that openapi.json describes. That excludes
// redirects and status 500.
func FuzzRequest(f *testing.F) {
	for _, request := range append([]string{
		"POST /v1/messages/a?expect=0&header=k=v x", `POST /v1/messages {"topic":"a","headers":[{"key":"k","value":"v"}]}`,
		"GET /v1/messages?filter=**&from=-1h&until=tip", "GET /v1/explain?filter=a", "GET /v1/topics?depth=1",
		"GET /v1/messages/a", "POST /v1/groups/g?filter=a&slots=2", "GET /v1/groups?name=*", "POST /v1/seek/g?last=1",
		"POST /v1/join/g?deliver=false&leases=0:1", "POST /v1/commit/g?slot=0&lease=1&release=true",
	}, malformed...) {
		parts := append(strings.SplitN(request, " ", 3), "")
		f.Add(parts[0], strings.TrimPrefix(parts[1], "/v1/"), sse+"\nChorale-Producer: p\nChorale-Number: 1", parts[2])
	}
	h := &Handler{Service: newNode(f), Next: http.NotFoundHandler(), Now: time.Now}
	f.Fuzz(func(t *testing.T, method, target, headers, body string) {
		text := fmt.Sprintf("%s /v1/%s HTTP/1.1\nContent-Length: %d\n%s\n\n%s",
			strings.ToUpper(method), target, len(body), headers, body)
		q, err := http.ReadRequest(bufio.NewReader(strings.NewReader(text)))
		if err != nil {
			return
		}
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond) // ends subscriptions
		defer cancel()
		w := httptest.NewRecorder()
		h.ServeHTTP(w, q.WithContext(ctx))
		if w.Code != http.StatusGatewayTimeout {
			conform(t, q, w.Result(), w.Body.String())
		}
	})
}

func TestNameAsParameter(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want("POST /v1/messages/?topic=..&expect=0 x", "201")
	s.want("GET /v1/load/?topic=..", `200..."topic":".."`)
	s.want("GET /v1/producers/?name=.", "200")

	s.want("GET /v1/load/a?topic=..", "400...unknown parameter")
	s.want("GET /v1/load/?topic=a&topic=b", "400...repeated")
	s.want("GET /v1/load/?topic=sms/+49", "400...stands for a space")
}
