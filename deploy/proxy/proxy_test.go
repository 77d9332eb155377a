// Package proxy tests the configurations in this directory with the real programs.
package proxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

const page = "https://app.example.org"

// nginxMain is the part of nginx's configuration that the distribution provides.
const nginxMain = `daemon off; master_process off; pid pid; error_log stderr; events {}
http {
	access_log off; client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
	gzip on; gzip_types *;
	include nginx.conf;
}`

// start runs a proxy with its file from this directory, in which it replaces only addresses and paths. It
// returns the site's URL.
func start(t *testing.T, cluster *procs.Cluster, file, program string, args ...string) string {
	binary := installed.Program(t, program)
	read := func(name string) string {
		b, err := os.ReadFile(name)
		must.OK(t, err)
		return string(b)
	}
	ports, err := procs.FreePorts(1)
	must.OK(t, err)
	dir, certs := t.TempDir(), cluster.Certs.Files("n1")
	local := strings.NewReplacer(
		"chorale-a:7071", cluster.Nodes[0].HTTP, "chorale-b:7071", cluster.Nodes[1].HTTP, "chorale-c:7071",
		cluster.Nodes[2].HTTP,
		"listen 443", "listen "+ports[0], "bind :443", "bind "+ports[0], "/etc/chorale/proxy", dir, "/etc/chorale/ca.crt",
		certs.CA)
	for name, text := range map[string]string{
		file: local.Replace(read(file)), "main.conf": nginxMain, "site.pem": read(certs.Cert) + read(certs.Key),
		"htpasswd": "alice:{PLAIN}change-me\n",
	} {
		must.OK(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	cmd := exec.Command(binary, args...)
	cmd.Dir, cmd.Stderr = dir, t.Output()
	must.OK(t, cmd.Start())
	t.Cleanup(func() { cmd.Process.Kill(); cmd.Wait() })
	return "https://" + ports[0] + "/chorale"
}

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

	for _, command := range [][]string{
		{"nginx.conf", "nginx", "-p", ".", "-c", "main.conf"}, {"haproxy.cfg", "haproxy", "-f", "haproxy.cfg"},
	} {
		t.Run(command[1], func(t *testing.T) {
			jar, err := cookiejar.New(nil)
			must.OK(t, err)
			transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: options.TLS.RootCAs}, ForceAttemptHTTP2: true}
			b := browser{
				t, ctx, &http.Client{Jar: jar, Transport: transport}, start(t, cluster, command[0], command[1], command[2:]...),
			}
			b.signIn(token)
			b.publish()
			b.failOver(cluster, command[1])
		})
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
	filters := strings.Repeat("&filter=large"+strings.Repeat("/0123456789", 10), 250)
	b.want("GET /v1/messages?until=tip"+filters, 200, `"event":"end"`)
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
