// Package interop tests Chorale's MQTT with other people's clients, and compares it with another broker. It is a
// separate module, so that Chorale doesn't depend on the Paho clients. Run it with make suite NAME=mqtt.
package interop

import (
	"context"
	"crypto/tls"
	"flag"
	"os/exec"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/certs"
	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"
)

var binary = flag.String("chorale", "../../../bin/chorale", "the binary to test")

// patience limits each wait. It is long enough for a machine that runs many other tests.
const patience = 2 * time.Minute

// cluster is three nodes that require TLS. A token may use devices/**, and a certificate its own subtree in there.
type cluster struct {
	*procs.Cluster
	mqtt   []string // the address of each node
	token  string
	client *client.Client
}

func startCluster(t *testing.T) *cluster {
	flags := []string{"--election-timeout", "1s"}
	c := &cluster{Cluster: procstest.Start(t, procstest.Options{Binary: *binary, Secure: true, MQTT: true, Flags: flags})}
	for _, n := range c.Nodes {
		c.mqtt = append(c.mqtt, n.MQTT)
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	c.client = must.Get(procs.Dial(c.Nodes...))
	t.Cleanup(func() { c.client.Close() })
	all, own := []string{"devices/**"}, []string{"devices/{name}/**"}
	c.token = must.Get(admin.New(c.client).CreateToken(ctx, "all", admin.TokenOptions{
		Rights: admin.Rights{Publish: all, Subscribe: all},
	}))
	must.Get(admin.New(c.client).CreateToken(ctx, "*", admin.TokenOptions{
		Rights: admin.Rights{Publish: own, Subscribe: own}, Certificate: true,
	}))
	return c
}

// anonymous returns the files of a client without a certificate.
func (c *cluster) anonymous() certs.Files { return certs.Files{CA: c.Certs.Files("").CA} }

// certify creates a client certificate.
func (c *cluster) certify(name string) certs.Files {
	must.Do(c.Certs.Save(name, must.Get(must.Get(c.Certs.ClientCA()).Client(name, time.Hour)), false))
	return c.Certs.Files(name)
}

func tlsConfig(files certs.Files) *tls.Config { return must.Get(files.ClientConfig()) }

// need ends a test unless a command succeeds.
func need(t *testing.T, debianPackage string, command ...string) {
	installed.Require(t, debianPackage, exec.Command(command[0], command[1:]...).Run())
}
