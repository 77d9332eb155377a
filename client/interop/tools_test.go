package interop

import (
	"bufio"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"
)

var runTools = flag.Bool("tools", false, "run TestTools, which needs openssl, curl, grpcurl and chromium")

// tools are shell commands that read t/** after the seq $AFTER. The browser resumes by itself.
var tools = map[string]string{
	"openssl": `printf 'GET /v1/messages?filter=t/**&after=%s HTTP/1.0\r\nAuthorization: Bearer %s\r\n\r\n' $AFTER $CHORALE_TOKEN |
		openssl s_client -quiet -verify_return_error -CAfile $CHORALE_TLS_CA -connect $HTTP`,
	"curl": `curl -sSN --noproxy '*' --cacert $CHORALE_TLS_CA -H "Authorization: Bearer $CHORALE_TOKEN" \
		-H 'Accept: text/event-stream' -H "Last-Event-ID: $AFTER" "https://$HTTP/v1/messages?filter=t/**"`,
	"grpcurl": `grpcurl -cacert $CHORALE_TLS_CA -H "authorization: Bearer $CHORALE_TOKEN" \
		-d '{"filters":["t/**"],"after_seq":'$AFTER'}' $API chorale.v1.Messages/Read`,
	"chromium": `chromium --headless $([ $(id -u) != 0 ] || echo --no-sandbox) \
		--enable-logging=stderr --remote-debugging-port=0 --user-data-dir=$PROFILE \
		--no-proxy-server --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' --disable-background-networking \
		--ignore-certificate-errors-spki-list=$KEYS "$PAGE/#$CHORALE_TOKEN"`,
}

const page = `<!doctype html><script type="module">
await fetch("/v1/session", {method: "POST", body: JSON.stringify({token: location.hash.slice(1)})});
new EventSource("/v1/messages?filter=t/**").onmessage = (e) => console.log(e.data);
</script>`

// messageSeq finds the seq of a message in the output of a tool.
var messageSeq = regexp.MustCompile(`"seq":(\d+),"prev"|"seq": "(\d+)"`)

// follow runs a tool again and again, and sends the seqs that it prints.
func follow(ctx context.Context, t *testing.T, script string, env []string, seqs chan<- string) {
	for after, tick := "0", time.Tick(200*time.Millisecond); wait.For(ctx, tick); {
		cmd := exec.CommandContext(ctx, "sh", "-c", "exec 2>&1; "+script)
		cmd.Env = slices.Concat(os.Environ(), env, []string{"AFTER=" + after})
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
		out, err := cmd.StdoutPipe()
		if err != nil || cmd.Start() != nil {
			continue
		}
		last := ""
		for lines := bufio.NewScanner(out); lines.Scan(); last = lines.Text() {
			if m := messageSeq.FindStringSubmatch(lines.Text()); m != nil {
				after = m[1] + m[2]
				seqs <- after
			}
		}
		t.Logf("%.8s ended after seq %s (%v): %.100s", script, after, cmd.Wait(), last)
	}
}

// balance returns the address of a TCP load balancer that uses the first node that runs.
func balance(t *testing.T, nodes ...string) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)
	t.Cleanup(func() { l.Close() })
	pipe := func(to, from net.Conn) { io.Copy(to, from); to.Close() }
	go func() {
		for front, err := l.Accept(); err == nil; front, err = l.Accept() {
			for _, address := range nodes {
				if back, err := net.Dial("tcp", address); err == nil {
					go pipe(front, back)
					go pipe(back, front)
					break
				}
			}
		}
	}()
	return l.Addr().String()
}

// pin returns the hash by which Chromium can be told to trust a certificate.
func pin(c *x509.Certificate) string {
	sum := sha256.Sum256(c.RawSubjectPublicKeyInfo)
	return base64.StdEncoding.EncodeToString(sum[:])
}

// startSite serves the page and a node's API from one origin, as the cookie requires.
func startSite(t *testing.T, node, caFile string) *httptest.Server {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(must.Get(os.ReadFile(caFile)))
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "https", Host: node})
	proxy.Transport = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}
	proxy.ErrorHandler = func(http.ResponseWriter, *http.Request, error) {
		panic(http.ErrAbortHandler) // status 502 would stop EventSource
	}

	mux := http.NewServeMux()
	mux.Handle("/v1/", proxy)
	mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, page) })
	site := httptest.NewTLSServer(mux)
	t.Cleanup(site.Close)
	return site
}

// TestTools kills the node that the tools read from. Each tool must get every message once, in order.
func TestTools(t *testing.T) {
	if !*runTools {
		t.Skip("run make suite NAME=interop")
	}
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 8*time.Minute)
	defer cancel()
	cluster, env := startCluster(ctx, t)
	first := cluster.Nodes[0]
	second := cluster.Nodes[1]
	balanced := balance(t, first.HTTP, second.HTTP)
	site := startSite(t, balanced, cluster.Certs.Files(first.Name).CA)
	env = append(env, "HTTP="+balanced, "API="+balance(t, first.API, second.API),
		"PAGE="+site.URL, "KEYS="+pin(site.Certificate()), "PROFILE="+t.TempDir())
	received := map[string]chan string{}
	for name, script := range tools {
		_, err := exec.LookPath(name)
		must.OK(t, err)
		seqs := make(chan string, 10_000)
		received[name] = seqs
		running.Go(func() { follow(ctx, t, script, env, seqs) })
	}
	c, err := procs.Dial(cluster.Nodes...)
	must.OK(t, err)
	defer c.Close()
	p, err := c.Publisher(client.PublisherOptions{})
	must.OK(t, err)
	for _, kill := range []bool{false, true} {
		var published []string
		for i := range 100 {
			if kill && i == 50 {
				must.OK(t, first.Kill())
			}
			ack, err := p.Publish(ctx, client.Message{Topic: "t/x"}).Wait(ctx)
			must.OK(t, err)
			published = append(published, fmt.Sprint(ack.Seq))
		}
		for name, seqs := range received {
			for _, want := range published {
				select {
				case got := <-seqs:
					if got != want {
						t.Fatalf("%s got seq %s, want %s", name, got, want)
					}
				case <-ctx.Done():
					t.Fatalf("%s didn't get seq %s", name, want)
				}
			}
		}
	}
}
