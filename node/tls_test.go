package node_test

import (
	"bytes"
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/certs"
	"chorale/internal/must"
	. "chorale/node"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

const testValidity = 24 * time.Hour

// tlsNode is a running single node that requires TLS.
type tlsNode struct {
	Addresses
	ca    *certs.CA
	files certs.Files
	log   *testLog
	stop  func() error
}

func bootTLS(t testing.TB, logLevel string) tlsNode {
	d, c := certs.Dir(t.TempDir()), single(t, t.TempDir())
	n := tlsNode{ca: must.Get(d.CreateCA(testValidity)), files: d.Files(c.ID), log: logOf(c)}
	must.Get(0, d.Save(c.ID, must.Get(n.ca.Node(c.ID, testValidity)), false))
	c.TLS, c.LogLevel = n.files, logLevel
	c.HTTPOrigins = []string{"https://app.example.org"}
	n.Addresses, n.stop = boot(t, c)
	return n
}

// showing returns a configuration that trusts the node and presents p, even if p is invalid.
func (n tlsNode) showing(p certs.Pair, err error) *tls.Config {
	c := must.Get(certs.Files{CA: n.files.CA}.ClientConfig())
	pair := must.Get(tls.X509KeyPair(must.Get(p, err).Cert, p.Key))
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	return c
}

func (n tlsNode) clientCA() *certs.CA {
	return must.Get(certs.Dir(filepath.Dir(n.files.CA)).ClientCA())
}

// asClient returns a configuration with a new client certificate.
func (n tlsNode) asClient(name string) *tls.Config {
	return n.showing(n.clientCA().Client(name, testValidity))
}

// callAPI returns "served" if a call gets through the transport, and otherwise the error.
func (n tlsNode) callAPI(t *testing.T, config *tls.Config) string {
	c := must.Get(client.Dial([]string{n.API}, client.Options{TLS: config, Nodes: client.GivenOnly}))
	defer c.Close()
	var err error
	within(t, "the API answers or refuses", func() bool {
		_, err = admin.New(c).Status(t.Context(), "")
		return err == nil || errors.Is(err, client.ErrDenied) || errors.Is(err, client.ErrTLS)
	})
	if errors.Is(err, client.ErrTLS) {
		return err.Error()
	}
	return "served"
}

// callHTTP returns the response or the error.
func (n tlsNode) callHTTP(config *tls.Config, path string) string {
	scheme := "https://"
	if config == nil {
		scheme = "http://"
	}
	c := http.Client{Transport: &http.Transport{TLSClientConfig: config.Clone(), ForceAttemptHTTP2: true}}
	defer c.CloseIdleConnections()
	r, err := c.Get(scheme + n.HTTP + path)
	if err != nil {
		return err.Error()
	}
	defer r.Body.Close()
	return fmt.Sprintf("%s %s %s", r.Proto, r.Status, must.Get(io.ReadAll(r.Body)))
}

// exchangeBytes sends data, inside TLS unless config is nil. It returns the whole answer, followed by the error.
func exchangeBytes(address string, config *tls.Config, data []byte) string {
	var conn net.Conn
	var err error
	if config == nil {
		conn, err = net.Dial("tcp", address)
	} else {
		conn, err = tls.Dial("tcp", address, config)
	}
	if err != nil {
		return err.Error()
	}
	defer conn.Close()
	conn.SetDeadline(time.Now().Add(patience))
	conn.Write(data)
	conn.(interface{ CloseWrite() error }).CloseWrite()
	answer, err := io.ReadAll(conn)
	return fmt.Sprint(string(answer), err)
}

// TestTLSListeners is the table of who can connect to the API, HTTP and Raft.
func TestTLSListeners(t *testing.T) {
	t.Parallel()
	n, other := bootTLS(t, "debug"), must.Get(certs.NewCA(testValidity))
	own := must.Get(n.files.ClientConfig())
	anonymous := must.Get(certs.Files{CA: n.files.CA}.ClientConfig())
	edited := func(edit func(*tls.Config)) *tls.Config { c := own.Clone(); edit(c); return c }
	const ok, hello = "200 OK", "but this is node solo" // the node has read the Hello
	for _, row := range []struct {
		name            string
		config          *tls.Config
		api, http, raft string
	}{
		{"node", own, "served", ok, hello},
		{"client", n.asClient("app"), "served", ok, "bad certificate"},
		{"client named like a node", n.asClient("node.chorale"), "served", ok, "bad certificate"},
		{"node from the clients' CA", n.showing(n.clientCA().Node("n2", testValidity)), "served", ok, "bad certificate"},
		{
			"client from the nodes' CA", n.showing(n.ca.Client("app", testValidity)), "--tls-client-ca", "bad certificate",
			"bad certificate",
		},
		{"no certificate", anonymous, "served", ok, "certificate required"},
		{
			"expired", n.showing(n.ca.Node("n2", -time.Minute)), "client's certificate has expired", "expired certificate",
			"expired certificate",
		},
		{
			"wrong CA", n.showing(other.Node("n2", testValidity)), "refused the client's certificate",
			"unknown certificate authority", "unknown certificate authority",
		},
		{"plain text", nil, "require TLS", "use https://", "requires TLS"},
		{"TLS 1.2", edited(func(c *tls.Config) { c.MaxVersion = tls.VersionTLS12 }), "served", ok, "protocol version"},
		{
			"caller trusts another CA", edited(func(c *tls.Config) { c.RootCAs = x509.NewCertPool() }), "an unknown CA signed",
			"x509", "x509",
		},
		{
			"caller wants another host", edited(func(c *tls.Config) { c.ServerName = "a.example" }),
			"not a.example): use an address", "x509", "x509",
		},
		{
			"node has expired", edited(func(c *tls.Config) { c.Time = func() time.Time { return time.Now().AddDate(1, 0, 0) } }),
			"node's certificate has expired", "x509", "x509",
		},
	} {
		t.Run(row.name, func(t *testing.T) {
			wants(t, n.callAPI(t, row.config), row.api)
			wants(t, exchangeBytes(n.HTTP, row.config, []byte("GET /healthz HTTP/1.0\r\n\r\n")), row.http)
			wants(t, exchangeBytes(n.Raft, row.config, []byte(`{"From":"a","To":"b"}`)), row.raft)
		})
	}
	within(t, "the certificate is reported", func() bool { return n.log.says("loaded the TLS files") })
	checkMonitoring(t, n.callHTTP(own, "/metrics"))
	if got := n.callHTTP(own, "/healthz?"+strings.Repeat("x", 2*MaxHeaderBytes)); strings.Contains(got, ok) {
		t.Error("the node accepts headers above its limit")
	}

	own.ClientSessionCache = tls.NewLRUClientSessionCache(1)
	n.callHTTP(own, "/healthz")
	if _, found := own.ClientSessionCache.Get("127.0.0.1"); found {
		t.Error("the node offers to resume a session")
	}
	for _, address := range []string{n.API, n.HTTP, n.Raft} {
		defer must.Get(net.Dial("tcp", address)).Close()
	}
	if err := n.stop(); err != nil {
		t.Errorf("stop with silent connections: %v", err)
	}
}

// TestClientCA attacks all ports for clients with a node's certificate from the clients' CA, and then replaces that CA.
func TestClientCA(t *testing.T) {
	t.Parallel()
	n := bootTLS(t, "info")
	forged := n.showing(n.clientCA().Node("solo", testValidity))
	attacker := newVisitor(t, n.Addresses, forged)
	asNode := metadata.AppendToOutgoingContext(t.Context(), "chorale-on-behalf-bin", "{}")
	_, err := api.NewAdminClient(attacker.conn).ListTokens(asNode, &api.ListTokensRequest{})
	wants(t, fmt.Sprint(err), "has no rights")
	wants(t, n.callHTTP(forged, "/v1/tokens"), "has no rights")

	root := newVisitor(t, n.Addresses, must.Get(n.files.ClientConfig()))
	must.Get(api.NewAdminClient(root.conn).CreateToken(t.Context(), &api.CreateTokenRequest{
		Name: "*", Certificate: true, Rights: &api.Rights{Subscribe: []string{"a/x"}},
	}))
	wants(t, n.callHTTP(forged, "/v1/messages?filter=**"), "403") // it has only the rights of its name
	streams := openStreams(t, n.Addresses, forged, "")

	next := must.Get(certs.NewCA(testValidity))
	must.Get(0, os.WriteFile(n.files.ClientCA, next.Cert, 0o600))
	for protocol, read := range streams {
		var err error
		for err == nil {
			_, err = read()
		}
		if errors.Is(err, context.DeadlineExceeded) || status.Code(err) == codes.DeadlineExceeded {
			t.Fatalf("the %s connection outlives its CA", protocol)
		}
	}
	wants(t, n.callAPI(t, forged), "refused the client's certificate")
	wants(t, n.callHTTP(n.showing(next.Client("app", testValidity)), "/v1/status"), "200 OK")
}

// announce tells the node by UDP and by TCP that a process is alive. It uses memberlist's wire format. The message is
// plain text if key is "". Otherwise, forge may change it after encryption.
func (n tlsNode) announce(name, key string, forge func(sealed []byte)) {
	const alive, pushPull, encrypted, overhead = 4, 6, 10, 29
	encode := func(kind byte, values ...map[string]any) []byte {
		b := bytes.NewBuffer([]byte{kind})
		for _, v := range values {
			must.Get(0, codec.NewEncoder(b, &codec.MsgpackHandle{}).Encode(v))
		}
		return append(b.Bytes(), 0xff) // ignored, unless memberlist takes it for padding
	}
	state := func(field, name string) map[string]any {
		return map[string]any{
			field: name, "Incarnation": 1, "Addr": []byte{127, 0, 0, 1}, "Port": 1, "Vsn": []byte{1, 5, 2, 0, 0, 0},
		}
	}
	seal := func(header, plain []byte) []byte {
		if key == "" {
			return plain
		}
		gcm := must.Get(cipher.NewGCMWithRandomNonce(must.Get(aes.NewCipher(must.Get(base64.StdEncoding.DecodeString(key))))))
		sealed := gcm.Seal([]byte{1}, nil, plain, header)
		forge(sealed)
		return slices.Concat(header, sealed)
	}
	sendPacket(n.Gossip, seal(nil, encode(alive, state("Node", name+"-udp"))))
	stream := encode(pushPull, map[string]any{"Nodes": 1}, state("Name", name+"-tcp"))
	exchangeBytes(n.Gossip, nil,
		seal(binary.BigEndian.AppendUint32([]byte{encrypted}, uint32(len(stream)+overhead)), stream))
}

func sendPacket(address string, data []byte) {
	conn := must.Get(net.Dial("udp", address))
	defer conn.Close()
	conn.Write(data)
}

// TestForgedGossip checks that only the holder of a current key can tell a node anything.
func TestForgedGossip(t *testing.T) {
	t.Parallel()
	n := bootTLS(t, "debug")
	key := strings.TrimSpace(string(must.Get(os.ReadFile(n.files.GossipKeys))))
	next := certs.NewGossipKey()
	intact := func([]byte) {}
	heard := func(name, key string) {
		within(t, "the node hears of "+name, func() bool {
			n.announce(name, key, intact)
			return n.log.says(name+"-udp") && n.log.says(name+"-tcp")
		})
	}
	n.announce("forged-plain", "", intact)
	n.announce("forged-wrong-key", next, intact)
	n.announce("forged-tag", key, func(b []byte) { b[len(b)-1]++ })
	n.announce("forged-version", key, func(b []byte) { b[0] = 0 })
	heard("control", key)

	must.Get(0, os.WriteFile(n.files.GossipKeys, []byte(next[:20]), 0o600))
	within(t, "the node warns", func() bool { return n.log.says("keeps the previous ones") })
	heard("after-bad-file", key)

	must.Get(0, os.WriteFile(n.files.GossipKeys, []byte(next), 0o600))
	within(t, "the node loads the key", func() bool { return loads(n.log) == 2 })
	n.announce("forged-old-key", key, intact)
	heard("rotated", next)
	if n.log.says("forged-") || n.log.says(key) || n.log.says(next[:20]) {
		t.Error("the log shows a forged message or a key")
	}
}

// loads returns how often the node has applied its TLS files.
func loads(log *testLog) int { return strings.Count(log.String(), "loaded the TLS files") }

// FuzzListeners sends bytes to all listeners, inside and outside TLS. The node must keep serving.
func FuzzListeners(f *testing.F) {
	for _, seed := range []string{
		"", "\x16", "\x16\x03\x01\x00\x05\x01\xff\xff\xff\x00", "\x0a\xff\xff\xff\xff\x01", "\xf4\x01a\x00",
		"\x01" + strings.Repeat("\xff", 70),
		"GET /%zz HTTP/1.1\r\nContent-Length: -1\r\n\r\n", `{"To":"solo","Cluster":"00"}` + "\x00\xdf\xff",
		"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\x00\x00\x00\x04\x00\x00\x00\x00\x00\x00\x00\x02\x01\x05\x00\x00\x00\x01\xff\xff",
	} {
		f.Add([]byte(seed))
	}
	n := bootTLS(f, "info")
	own := must.Get(n.files.ClientConfig())
	h2 := own.Clone()
	h2.NextProtos = []string{"h2"}
	f.Fuzz(func(t *testing.T, data []byte) {
		sendPacket(n.Gossip, data)
		for _, address := range []string{n.API, n.HTTP, n.Raft, n.Gossip} {
			exchangeBytes(address, nil, data)
			exchangeBytes(address, own, data)
		}
		exchangeBytes(n.HTTP, h2, data)
		wants(t, n.callAPI(t, own), "served")
		wants(t, n.callHTTP(own, "/healthz"), "200 OK")
	})
}
