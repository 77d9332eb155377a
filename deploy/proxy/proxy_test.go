// Package proxy tests the configurations in this directory with the real programs.
package proxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

const page = "https://app.example.org"

// browser sends requests as a browser does, with cookies and the proxy's password.
type browser struct {
	*testing.T
	ctx    context.Context
	client *http.Client
	site   string
}

// send takes a request such as "POST /v1/messages/a BODY", and headers such as "Accept: text/event-stream".
func (b browser) send(request string, headers ...string) (*http.Response, error) {
	parts := append(strings.SplitN(request, " ", 3), "")
	q, err := http.NewRequestWithContext(b.ctx, parts[0], b.site+parts[1], strings.NewReader(parts[2]))
	must.OK(b.T, err)
	q.SetBasicAuth("alice", "change-me")
	for _, h := range headers {
		key, value, _ := strings.Cut(h, ": ")
		q.Header.Set(key, value)
	}
	return b.client.Do(q)
}

// try returns an error unless the response has the status, and its headers or body contain the text.
func (b browser) try(request string, status int, text string, headers ...string) error {
	r, err := b.send(request, headers...)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if got := fmt.Sprint(r.Header, string(body)); err == nil && (r.StatusCode != status || !strings.Contains(got, text)) {
		return fmt.Errorf("%.100s: want %d and %q, got %d %.1000s", request, status, text, r.StatusCode, got)
	}
	return err
}

func (b browser) want(request string, status int, text string, headers ...string) {
	b.Helper()
	must.OK(b.T, b.try(request, status, text, headers...))
}

// eventually repeats a request until it gets the wanted response.
func (b browser) eventually(request string, status int, text string, headers ...string) {
	b.Helper()
	must.OK(b.T, wait.Retry(b.ctx, 50*time.Millisecond, func() error { return b.try(request, status, text, headers...) }))
}

// follow reads events like EventSource, and passes on each message until take returns false.
func (b browser) follow(path string, take func(data string) bool) {
	for id, tick := "", time.Tick(20*time.Millisecond); wait.For(b.ctx, tick); {
		r, err := b.send("GET "+path, "Accept: text/event-stream", "Last-Event-ID: "+id)
		must.OK(b.T, err)
		defer r.Body.Close()
		if r.StatusCode != http.StatusOK {
			b.Fatalf("EventSource would give up: %s", r.Status)
		}
		for lines := bufio.NewScanner(r.Body); lines.Scan(); {
			if next, ok := strings.CutPrefix(lines.Text(), "id: "); ok {
				id = next
			} else if strings.HasPrefix(lines.Text(), "data: ") && !take(lines.Text()) {
				return
			}
		}
	}
	b.Fatal("the events didn't arrive")
}

func TestProxies(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	flags := []string{
		"--tip-size", "16MiB", "--http-prefix", "/chorale", "--http-origins", page, "--election-timeout", "1s",
	}
	cluster := procstest.Start(t, procstest.Options{Secure: true, Flags: flags})
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	_, token, err := cluster.CreateToken(ctx, "**")
	must.OK(t, err)
	options, err := cluster.Nodes[0].ClientOptions()
	must.OK(t, err)

	visit := func(t *testing.T, site string) browser {
		jar, err := cookiejar.New(nil)
		must.OK(t, err)
		transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: options.TLS.RootCAs}, ForceAttemptHTTP2: true}
		return browser{t, ctx, &http.Client{Jar: jar, Transport: transport}, site}
	}
	asBackend := "Authorization: Bearer " + token

	t.Run("public.conf", func(t *testing.T) {
		backend := visit(t, "https://"+cluster.Nodes[0].HTTP)
		backend.eventually("POST /v1/messages/public%2F..%2Fa hello", 201, "seq", asBackend)
		asUser := func(i int) string { return "Authorization: Bearer " + backend.issue(fmt.Sprint("user", i), asBackend) }

		b := visit(t, procstest.StartProxy(t, cluster, "public.conf"))
		b.read(asUser(0))
		b.tryOtherCalls(token)
		b.subscribeMany(300, asUser)

		// The same limits with smaller numbers.
		b = visit(t, procstest.StartProxy(t, cluster, "public.conf", "open 2500", "open 3"))
		b.subscribeMany(3, asUser)
		b.want("GET /v1/load/public", 429, "nginx")
		b = visit(t, procstest.StartProxy(t, cluster, "public.conf", "200r/s", "1r/m", "burst=5000", "burst=3"))
		b.eventually("GET /v1/load/public", 429, "nginx")
	})

	for _, file := range []string{"nginx.conf", "haproxy.cfg"} {
		t.Run(file, func(t *testing.T) {
			b := visit(t, procstest.StartProxy(t, cluster, file)+"/chorale")
			b.eventually("GET /v1/status", 200, "last_seq", asBackend)
			b.subscribeMany(120, func(int) string { return asBackend })
		})

		t.Run(file+" with its optional lines", func(t *testing.T) {
			b := visit(t, procstest.StartProxy(t, cluster, file, "## ", "")+"/chorale")
			b.signIn(token)
			b.publish()
			b.failOver(cluster, file)
		})
	}

	t.Run("silent nodes", func(t *testing.T) { testSilentNodes(t, cluster) })

	// nginx has no health checks, so it doesn't notice that a node is back.
	t.Run("nginx.conf during a rolling restart", func(t *testing.T) {
		b := visit(t, procstest.StartProxy(t, cluster, "nginx.conf")+"/chorale")
		b.eventually("GET /console/app.js", 200, "text/javascript")
		for _, node := range cluster.Nodes {
			must.OK(t, node.Kill())
			for range 2 * len(cluster.Nodes) { // so that nginx tries the stopped node
				b.want("GET /console/app.js", 200, "text/javascript")
			}
			must.OK(t, node.Start())
			must.OK(t, node.AwaitReady(ctx, 0))
		}
	})
}

// issue returns a user token for public/**. It is longer than the 8 KiB that nginx allows by default.
func (b browser) issue(user, authorization string) string {
	request := "POST /v1/user-tokens?subscribe=public/**&user=" + user
	for i := range 40 {
		request += fmt.Sprintf("&subscribe=rooms/%0200d", i)
	}
	r, err := b.send(request, authorization)
	must.OK(b.T, err)
	defer r.Body.Close()

	var issued struct{ Token, Message string }
	must.OK(b.T, json.NewDecoder(r.Body).Decode(&issued))
	if len(issued.Token) <= 8<<10 {
		b.Fatalf("want a long token, got %+v", issued)
	}
	return issued.Token
}

// read makes each call that an end user needs.
func (b browser) read(authorization string) {
	for _, request := range []string{
		"GET /v1/messages?filter=public/**&until=tip",
		"GET /v1/messages/public%2F..%2Fa",
		"GET /v1/messages/?topic=public/../a",
		"GET /v1/load/?topic=public/../a",
	} {
		b.eventually(request, 200, "hello", authorization)
	}
	longest := "GET /v1/messages?until=tip" + strings.Repeat("&filter=public/a", 46<<10/16) // that a client sends
	b.want(longest, 200, `"event":"end"`, authorization)
	b.want("OPTIONS /v1/messages?filter=public/**", 204, page, "Authorization: ", "Origin: "+page)
}

// tryOtherCalls checks that even a backend's token can only read, however it spells a path.
func (b browser) tryOtherCalls(token string) {
	authorization := "Authorization: Bearer " + token
	for _, request := range []string{
		"POST /v1/messages/a",
		"POST /v1/messages?atomic=true",
		"POST /v1/messages/a body",
		"PUT /v1/groups/a body",
		"GET /v1/messages/a body",
		"POST /v1/user-tokens?user=a&subscribe=a",
		"DELETE /v1/groups/a",
		"GET /v1/status",
		"GET /v1/tokens?/v1/messages/",
		"GET /v1/groups/../messages/a",
		"GET /v1/groups/%2E%2E%2Fmessages/a",
		"GET /console/../v1/messages/a",
	} {
		b.want(request, 403, "this site only lets you", authorization)
	}

	b.want("POST /v1/read "+strings.Repeat("&filter=a", 200_000), 413, "40 KiB of filters", authorization)
	b.want("OPTIONS /v1/read", 204, "Authorization, *", "Authorization: ", "Origin: "+page)
	b.eventually("GET /v1/messages/../status", 404, "NO_MESSAGE", authorization) // to the node, that is a topic
	b.want("GET /v1/messages/a", 401, "UNAUTHENTICATED", "Cookie: chorale_token="+token, "Origin: "+b.site)
}

// subscribeMany opens subscriptions over HTTP/2 from one address, as an office does. They end with the test.
func (b browser) subscribeMany(count int, authorization func(i int) string) {
	for i := range count {
		r, err := b.send("GET /v1/messages?filter=public/**", authorization(i))
		must.OK(b.T, err)
		b.Cleanup(func() { r.Body.Close() })
		if r.StatusCode != http.StatusOK || r.ProtoMajor != 2 {
			b.Fatalf("subscription %d: got %s %s", i, r.Proto, r.Status)
		}
	}
}

func (b browser) signIn(token string) {
	b.eventually("GET ", 200, `src="console/app.js"`)
	b.want("GET /console/app.js", 200, "text/javascript")
	b.want("GET /v1/status", 401, "Basic realm", "Authorization: ")
	b.want("GET /v1/status", 401, "UNAUTHENTICATED")
	b.want("OPTIONS /v1/messages", 204, page, "Authorization: ", "Origin: "+page)
	b.want(`POST /v1/session {"token":"`+token+`"}`, 204, "Secure", "Origin: "+strings.TrimSuffix(b.site, "/chorale"))
	b.want("GET /v1/status", 200, "last_seq")
}

func (b browser) publish() {
	b.want("POST /v1/messages/a x", 403, "FOREIGN_ORIGIN", "Origin: https://evil.example")
	b.want("POST /v1/messages/large "+strings.Repeat("x", 1<<20), 201, "seq")
	b.want("POST /v1/messages/a%2F..%2Fb%20%3F x", 201, "seq")
	b.want("GET /v1/messages/a%2F..%2Fb%20%3F", 200, `"topic":"a/../b ?"`)
	filters := strings.Repeat("&filter=large"+strings.Repeat("/0123456789", 10), 482) // more than clients put into a URL
	b.want("GET /v1/messages?until=tip"+filters, 200, `"event":"end"`)
	b.want("POST /v1/read until=tip"+strings.Repeat(filters, 18), 200, `"event":"end"`)
}

// failOver kills each node in turn, so also the one that serves the events. A message is published only after the
// previous one has arrived, so the proxy must not hold events back.
func (b browser) failOver(cluster *procs.Cluster, topic string) {
	number := 0
	b.follow("/v1/messages?from=tip&filter="+topic, func(data string) bool {
		switch {
		case number > 0 && !strings.Contains(data, `"event":"message"`):
			return true
		case number > 0 && !strings.Contains(data, fmt.Sprintf(`"payload":"%d"`, number)):
			b.Fatalf("want message %d, got %s", number, data)
		case number == len(cluster.Nodes):
			return false
		}
		node := cluster.Nodes[number]
		must.OK(b.T, node.Kill())
		number++
		request := fmt.Sprintf("POST /v1/messages/%s %d", topic, number)
		headers := []string{"Chorale-Producer: " + topic, fmt.Sprint("Chorale-Number: ", number)}
		b.eventually(request, 200, `"duplicate":true`, headers...)
		must.OK(b.T, node.Start())
		must.OK(b.T, node.AwaitReady(b.ctx, 0))
		return true
	})
}
