package secure

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"testing"
	"time"

	"chorale/internal/certs"
	"chorale/internal/must"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc/credentials"
)

// TestRecheck checks that both ends of a connection know their peer, and close when its certificate stops being valid.
func TestRecheck(t *testing.T) {
	for _, cause := range []string{"expiry", "another CA", "a CA of clients"} {
		d := certs.Dir(t.TempDir())
		use := func(ca *certs.CA) {
			must.Get(0, errors.Join(d.Save("n", must.Get(ca.Node("n", time.Hour)), true),
				os.WriteFile(d.Files("n").CA, ca.Cert, 0o600)))
		}
		ca := must.Get(d.CreateCA(10 * time.Hour))
		use(ca)
		tr := &Transport{Mode: Require, Store: must.Get(certs.Open(d.Files("n"))), Log: hclog.NewNullLogger()}
		var conns []net.Conn
		for _, s := range []Service{API, HTTP, Raft} {
			l := tr.Listen(must.Get(net.Listen("tcp", "127.0.0.1:0")), s)
			defer l.Close()
			accepted := make(chan net.Conn)
			go func() { accepted <- must.Get(l.Accept()) }()
			defer must.Get(net.Dial("tcp", l.Addr().String())).Close() // a silent caller
			conns = append(conns, must.Get(tr.call(t.Context(), must.Get(net.Dial("tcp", l.Addr().String())), s)))
			conns = append(conns, <-accepted)
		}
		use(ca) // a renewal closes nothing
		must.Get(0, tr.Store.Reload())
		now := time.Now()
		tr.Recheck(now)
		for i, conn := range conns {
			var state tls.ConnectionState
			if web, ok := conn.(*tls.Conn); ok {
				state = web.ConnectionState()
			} else {
				_, info, _ := tr.Credentials().ServerHandshake(conn)
				state = info.(credentials.TLSInfo).State
			}
			if _, err := conn.Write([]byte("x")); err != nil || !tr.IsNode(&state) {
				t.Errorf("connection %d isn't open to a node: %v", i, err)
			}
		}
		switch cause {
		case "expiry":
			now = now.Add(2 * time.Hour)
		case "a CA of clients":
			must.Get(0, os.WriteFile(d.Files("n").ClientCA, ca.Cert, 0o600))
			fallthrough
		default:
			use(must.Get(certs.NewCA(time.Hour)))
			must.Get(0, tr.Store.Reload())
		}
		tr.Recheck(now)
		for i, conn := range conns {
			if _, err := conn.Write([]byte("x")); !errors.Is(err, net.ErrClosed) {
				t.Errorf("connection %d after %s: %v", i, cause, err)
			}
		}
		for range tr.open.Range {
			t.Error("a closed connection is still tracked")
		}
	}
}

// TestClientCannotPoseAsNode calls a server whose certificate has a node's names, but is from the clients' CA.
func TestClientCannotPoseAsNode(t *testing.T) {
	d := certs.Dir(t.TempDir())
	must.Get(0, d.Save("n", must.Get(must.Get(d.CreateCA(time.Hour)).Node("n", time.Hour)), false))
	tr := &Transport{Mode: Require, Store: must.Get(certs.Open(d.Files("n"))), Log: hclog.NewNullLogger()}
	forged := must.Get(must.Get(d.ClientCA()).Node("n", time.Hour))
	config := &tls.Config{Certificates: []tls.Certificate{must.Get(tls.X509KeyPair(forged.Cert, forged.Key))}}
	l := must.Get(tls.Listen("tcp", "127.0.0.1:0", config))
	defer l.Close()
	for _, s := range []Service{API, Raft} {
		go func() {
			conn := must.Get(l.Accept())
			defer conn.Close()
			conn.Read(make([]byte, 1))
		}()
		_, err := tr.call(t.Context(), must.Get(net.Dial("tcp", l.Addr().String())), s)
		if _, refused := errors.AsType[peerError](err); !refused {
			t.Errorf("%s: got %v", s, err)
		}
	}
}
