package procstest

import (
	"context"
	"net"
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
)

// nginxMain is the part of nginx's configuration that the distribution or the operator provides.
const nginxMain = `daemon off; master_process off; pid pid; error_log stderr;
events { worker_connections 1000; }
http {
	client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
	access_log off; gzip on; gzip_types *;
	include site.conf;
}`

// StartProxy runs nginx or HAProxy with a file from deploy/proxy, in front of a secured cluster of three nodes. It
// returns the site's origin. It replaces addresses and paths in the file, and applies edits, which are pairs of an old
// and a new text. The test's cleanup stops the proxy.
func StartProxy(t testing.TB, cluster *procs.Cluster, file string, edits ...string) string {
	t.Helper()
	program, args := "nginx", []string{"-p", ".", "-c", "main.conf"}
	if filepath.Base(file) == "haproxy.cfg" {
		program, args = "haproxy", []string{"-f", "site.conf"}
	}
	cmd := exec.Command(installed.Program(t, program), args...)
	cmd.Dir, cmd.Stderr = t.TempDir(), t.Output()

	addresses, err := procs.FreePorts(1)
	must.OK(t, err)
	address, certs := addresses[0], cluster.Certs.Files("n1")
	local := strings.NewReplacer(append([]string{
		"chorale-a:7071", cluster.Nodes[0].HTTP,
		"chorale-b:7071", cluster.Nodes[1].HTTP,
		"chorale-c:7071", cluster.Nodes[2].HTTP,
		"listen 443", "listen " + address,
		"bind :443", "bind " + address,
		"/etc/chorale/proxy", cmd.Dir,
		"/etc/chorale/ca.crt", certs.CA,
	}, edits...)...)

	read := func(name string) string {
		content, err := os.ReadFile(name)
		must.OK(t, err)
		return string(content)
	}
	for name, text := range map[string]string{
		"main.conf": nginxMain,
		"site.conf": local.Replace(read(file)),
		"site.pem":  read(certs.Cert) + read(certs.Key),
		"htpasswd":  "alice:{PLAIN}change-me\n",
	} {
		must.OK(t, os.WriteFile(filepath.Join(cmd.Dir, name), []byte(text), 0o600))
	}

	must.OK(t, cmd.Start())
	t.Cleanup(func() {
		cmd.Process.Kill()
		cmd.Wait()
	})
	awaitListener(t, address)
	return "https://" + address
}

func awaitListener(t testing.TB, address string) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	must.OK(t, wait.Retry(ctx, 20*time.Millisecond, func() error {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		return conn.Close()
	}))
}
