package node_test

import (
	"bufio"
	"context"
	"crypto/elliptic"
	"crypto/tls"
	"crypto/x509"
	"encoding/asn1"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/big"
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
	"chorale/node/service/servicetest"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func adminAt(t *testing.T, o client.Options, addresses ...string) *admin.Admin {
	c := must.Get(client.Dial(addresses, o))
	t.Cleanup(func() { c.Close() })
	return admin.New(c)
}

func certificateOf(config *tls.Config) *tls.Certificate {
	return must.Get(config.GetClientCertificate(nil))
}

// withOtherSignature returns a configuration whose certificate has the other valid form of its ECDSA signature. Making
// it takes no key.
func withOtherSignature(config *tls.Config) *tls.Config {
	var parts struct {
		Content, Algorithm asn1.RawValue
		Signature          asn1.BitString
	}
	var signature struct{ R, S *big.Int }
	pair := *certificateOf(config)
	must.Get(asn1.Unmarshal(pair.Certificate[0], &parts))
	must.Get(asn1.Unmarshal(parts.Signature.Bytes, &signature))
	signature.S.Sub(elliptic.P256().Params().N, signature.S)
	b := must.Get(asn1.Marshal(signature))
	parts.Signature = asn1.BitString{Bytes: b, BitLength: 8 * len(b)}
	pair.Certificate, pair.Leaf = [][]byte{must.Get(asn1.Marshal(parts))}, nil
	config = config.Clone()
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	return config
}

// openStreams subscribes to a/x on each protocol. Each function returns what arrives next, or the error that has ended
// the stream.
func openStreams(t *testing.T, at Addresses, config *tls.Config, token string) map[string]func() (string, error) {
	v := newVisitor(t, at, config)
	v.token = token
	ctx, cancel := context.WithTimeout(v.context(t), patience)
	t.Cleanup(cancel)
	stream := must.Get(api.NewStreamClient(v.conn).Subscribe(ctx, &api.SubscribeRequest{Filters: []string{"a/x"}}))
	must.Get(stream.Recv())

	q := must.Get(http.NewRequestWithContext(ctx, "GET", v.url+"/v1/messages?filter=a/x", nil))
	if token != "" {
		q.Header.Set("Authorization", "Bearer "+token)
	}
	feed := must.Get(v.web.Do(q))
	t.Cleanup(func() { feed.Body.Close() })
	lines := bufio.NewReader(feed.Body)

	return map[string]func() (string, error){
		"gRPC": func() (string, error) { r, err := stream.Recv(); return string(r.GetRecords()), err },
		"HTTP": func() (string, error) { return lines.ReadString('\n') },
	}
}

// readUntil returns what a stream delivers until the text appears or the stream ends, and the error.
func readUntil(next func() (string, error), text string) (all string, err error) {
	for err == nil && !strings.Contains(all, text) {
		var more string
		more, err = next()
		all += more
	}
	return all, err
}

func timedOut(err error) bool {
	return errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, context.DeadlineExceeded) ||
		status.Code(err) == codes.DeadlineExceeded
}

// TestRevocationEndsStreams revokes certificates while they receive messages on each protocol.
func TestRevocationEndsStreams(t *testing.T) {
	t.Parallel()
	n := bootTLS(t, "info")
	own, ctx := must.Get(n.files.ClientConfig()), t.Context()
	operator, root := adminAt(t, client.Options{TLS: own}, n.API), newVisitor(t, n.Addresses, own)
	rights := admin.Rights{Publish: []string{"a/**"}, Subscribe: []string{"a/**"}}
	must.Get(operator.CreateToken(ctx, "app", admin.TokenOptions{Rights: rights, Certificate: true}))
	token := must.Get(operator.CreateToken(ctx, "secret", admin.TokenOptions{Rights: rights}))

	app, innocent := n.asClient("app"), n.asClient("app")
	node, other := n.showing(n.ca.Node("old", testValidity)), n.asClient("other")
	app.ClientSessionCache = tls.NewLRUClientSessionCache(8)
	twin := withOtherSignature(app)
	wants(t, n.callHTTP(twin, "/v1/status"), "200 OK")
	streams := map[string]map[string]func() (string, error){
		"client": openStreams(t, n.Addresses, app, ""), "twin": openStreams(t, n.Addresses, twin, ""),
		"node": openStreams(t, n.Addresses, node, ""), "with a token": openStreams(t, n.Addresses, other, token),
		"innocent": openStreams(t, n.Addresses, innocent, ""),
	}
	publisher := must.Get(api.NewStreamClient(newVisitor(t, n.Addresses, app).conn).Publish(ctx))
	must.Get(0, publisher.Send(&api.PublishRequest{Batch: servicetest.Batch("before", "a/x")}))
	must.Get(publisher.Recv())
	for who, protocols := range streams {
		for protocol, next := range protocols {
			if _, err := readUntil(next, "before"); err != nil {
				t.Fatalf("%s over %s: %v", who, protocol, err)
			}
		}
	}
	idle := must.Get(tls.Dial("tcp", n.HTTP, app))
	defer idle.Close()
	must.Get(io.WriteString(idle, "GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"))

	// The files of two certificates are lost, so the list must name them.
	revocation := admin.Revocation{Certificates: []*x509.Certificate{certificateOf(app).Leaf}}
	for _, name := range []string{"old", "other"} {
		found := must.Get(operator.Certificates(ctx, name, 0)).Certificates
		revocation.Fingerprints = append(revocation.Fingerprints, found[0].Fingerprint)
	}
	must.Get(operator.RevokeCertificates(ctx, revocation))
	_ = publisher.Send(&api.PublishRequest{Batch: servicetest.Batch("forbidden", "a/x")}) // Recv returns the error
	if _, err := publisher.Recv(); err == nil {
		t.Error("the publisher goes on")
	}
	root.callHTTP(t, "POST /v1/messages/a/x afterwards")
	for who, protocols := range streams {
		for protocol, next := range protocols {
			all, err := readUntil(next, "afterwards")
			if (err == nil) != (who == "innocent") || timedOut(err) || strings.Contains(all, "forbidden") {
				t.Errorf("%s over %s: got %q and %v", who, protocol, all, err)
			}
		}
	}
	idle.SetDeadline(time.Now().Add(IdleLimit / 2))
	if _, err := io.ReadAll(idle); timedOut(err) {
		t.Error("an idle connection stays open")
	}
	for _, config := range []*tls.Config{app, twin, node} {
		checkRevoked(t, n, config)
	}
	checkRefusalsRecorded(t, root, certs.Fingerprint(certificateOf(node).Leaf))

	must.Get(0, operator.ReinstateCertificate(ctx, certs.Fingerprint(certificateOf(app).Leaf)))
	wants(t, n.callHTTP(app, "/v1/status"), "200 OK")
	wants(t, n.callHTTP(own, "/metrics"), "\nchorale_revoked_certificates 2\n")
}

// checkRevoked checks that no port serves a new connection. The node closes it soon, so a slow test may have to retry.
func checkRevoked(t *testing.T, n tlsNode, config *tls.Config) {
	within(t, "HTTP says why", func() bool {
		got := n.callHTTP(config, "/v1/status")
		if strings.Contains(got, "200 OK") {
			t.Fatal(got)
		}
		return strings.Contains(got, "401") && strings.Contains(got, api.ReasonRevoked)
	})
	within(t, "gRPC says why", func() bool {
		_, err := api.NewStreamClient(newVisitor(t, n.Addresses, config).conn).GetStatus(t.Context(), nil)
		if err == nil {
			t.Fatal("gRPC serves the certificate")
		}
		return status.Code(err) == codes.Unauthenticated && api.Reason(err) == api.ReasonRevoked
	})
	wants(t, exchangeBytes(n.Raft, config, []byte(`{"From":"a","To":"b"}`)), "bad certificate")
}

// checkRefusalsRecorded waits until the audit log accounts for refusals of a certificate on all ports.
func checkRefusalsRecorded(t *testing.T, root visitor, fingerprint string) {
	within(t, "the audit log has the refusals", func() bool {
		_, text := root.callHTTP(t, "GET /v1/messages?filter=_audit&until=tip")
		protocols, suppressed := map[string]bool{}, false
		for line := range strings.Lines(text) {
			var event struct{ Payload string }
			var r struct {
				Certificate, Protocol string
				Refused               bool
				Suppressed            int
			}
			if json.Unmarshal([]byte(line), &event) == nil && json.Unmarshal([]byte(event.Payload), &r) == nil &&
				r.Refused && r.Certificate == fingerprint {
				protocols[r.Protocol], suppressed = true, suppressed || r.Suppressed > 0
			}
		}
		return len(protocols) == 3 || len(protocols) > 0 && suppressed
	})
}

// TestRevokedNode cuts off a running member, and later removes it. Its certificate can then neither read, nor join,
// nor vote, nor administer.
func TestRevokedNode(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	d, ctx := certs.Dir(t.TempDir()), t.Context()
	ca := must.Get(d.CreateCA(testValidity))
	renew := func(id string) { must.Get(0, d.Save(id, must.Get(ca.Node(id, testValidity)), true)) }
	w := threeNodes(t, func(c *Config) { renew(c.ID); c.TLS = d.Files(c.ID) })
	at, others := w["n1"].At, []string{w["n1"].At.API, w["n2"].At.API}
	operator := adminAt(t, client.Options{TLS: must.Get(d.Files("n1").ClientConfig())}, others...)
	var secret string
	within(t, "a token is created", func() bool {
		name := fmt.Sprint("ops", time.Now().UnixNano()) // an earlier attempt may have succeeded
		secret, _ = operator.CreateToken(ctx, name, admin.TokenOptions{Rights: admin.Rights{Operate: true}})
		return secret != ""
	})
	trusting := must.Get(certs.Files{CA: d.Files("n1").CA}.ClientConfig())
	ops := adminAt(t, client.Options{TLS: trusting, Token: secret}, others...)
	known := func(id string, n int) {
		within(t, "the cluster knows the certificates of "+id, func() bool {
			list, _ := ops.Certificates(ctx, id, 0)
			return len(slices.DeleteFunc(list.GetCertificates(), func(c *api.Certificate) bool {
				return !slices.Contains(slices.Concat(c.Members, c.FormerNodes), id)
			})) == n
		})
	}
	snapshot := func(id string) *tls.Config { // keeps the certificate that the node has now
		f := d.Files(id)
		return tlsNode{files: f}.showing(certs.Pair{Cert: must.Get(os.ReadFile(f.Cert)), Key: must.Get(os.ReadFile(f.Key))},
			nil)
	}
	first := snapshot("n3")
	known("n1", 1)
	known("n3", 1)
	for _, refused := range []struct {
		by   *admin.Admin
		what admin.Revocation
		text string
	}{
		{operator, admin.Revocation{Node: "n3"}, "in use by these members: n3"},
		{operator, admin.Revocation{Node: "n1"}, "you are using"},
		{ops, admin.Revocation{Node: "n3", Force: true}, "only an administrator"},
		{ops, admin.Revocation{Fingerprints: []string{"key-" + strings.Repeat("0", 64)}}, "certificate of a node"},
	} {
		_, err := refused.by.RevokeCertificates(ctx, refused.what)
		wants(t, fmt.Sprint(err), refused.text)
	}

	must.Get(operator.RevokeCertificates(ctx, admin.Revocation{Node: "n3", Force: true}))
	wants(t, ends(t, w["n3"]), `the certificate of "n3" was revoked`)
	renew("n3")
	bringUp(w["n3"])
	known("n3", 2)

	stolen := snapshot("n3")
	must.Get(0, w["n3"].Stop())
	within(t, "n3 is removed", func() bool {
		err := ops.ChangeMember(ctx, "n3", admin.RemoveMember)
		return err == nil || strings.Contains(err.Error(), "was removed")
	})
	const hello = `{"From":"a","To":"b"}`
	wants(t, exchangeBytes(at.Raft, stolen, []byte(hello)), "but this is node n1") // the removal alone changes nothing
	within(t, "its certificates are revoked", func() bool {
		list, _ := ops.RevokeCertificates(ctx, admin.Revocation{Node: "n3"})
		return len(list.GetCertificates()) == 2
	})
	for _, id := range []string{"n1", "n2"} {
		within(t, id+" has saved the list", func() bool {
			saved, _ := os.ReadFile(filepath.Join(w[id].Config.Dir, "revoked.json"))
			return strings.Contains(string(saved), certs.Fingerprint(certificateOf(stolen).Leaf))
		})
		for _, config := range []*tls.Config{first, stolen} {
			wants(t, exchangeBytes(w[id].At.Raft, config, []byte(hello)), "bad certificate")
		}
	}
	thief := newVisitor(t, at, stolen)
	for name, m := range eachMethod {
		var got codes.Code
		within(t, name+" is answered", func() bool {
			got, _ = thief.callGRPC(t, m, servicetest.Rights[name].Request)
			return got != codes.Unavailable
		})
		if got != codes.Unauthenticated {
			t.Errorf("%s: got %v", name, got)
		}
	}
	w["n4"] = newcomer(t, "n4", w["n1"].Config.Join, func(c *Config) { c.TLS = d.Files("n3") })
	w["n4"].Start()
	wants(t, ends(t, w["n4"]), `the certificate of "n3" was revoked`)
}

// TestSavedRevocations gives a node a list that its log lacks. The list must count while the node catches up, as after
// a restart. Then the log must decide, because the file may be damaged, or left over from another cluster.
func TestSavedRevocations(t *testing.T) {
	t.Parallel()
	d, free := certs.Dir(t.TempDir()), freeAddresses(t, 4)
	n := tlsNode{ca: must.Get(d.CreateCA(testValidity)), files: d.Files("n1")}
	n.API, n.HTTP, n.Raft = free[0], free[1], free[2]
	must.Get(0, d.Save("n1", must.Get(n.ca.Node("n1", testValidity)), false))
	listed, later := n.showing(n.ca.Node("old", testValidity)), n.showing(n.ca.Node("older", testValidity))
	var file string
	listening := make(chan struct{}, 2)
	n1 := newcomer(t, "n1", free[3:], func(c *Config) {
		c.API, c.HTTP, c.Raft, c.Gossip = n.API, n.HTTP, n.Raft, free[3]
		c.TLS, c.BootstrapExpect, c.Listening = n.files, 3, func() { listening <- struct{}{} }
		file = filepath.Join(c.Dir, "revoked.json")
		must.Get(0, os.WriteFile(file, fmt.Appendf(nil, `{"version":99,"list":[{"certificate":{"fingerprint":%q}}]}`,
			certs.Fingerprint(certificateOf(listed).Leaf)), 0o600))
	})
	n1.Start()
	within(t, "the node listens", func() bool { return len(listening) > 0 })
	checkRevoked(t, n, listed)

	shutDown(t, n1)
	n1.Config.BootstrapExpect, n1.Config.Join = 1, nil
	bringUp(n1)
	fingerprint := certs.Fingerprint(certificateOf(later).Leaf)
	operator := adminAt(t, client.Options{TLS: must.Get(n.files.ClientConfig())}, n.API)
	must.Get(operator.RevokeCertificates(t.Context(), admin.Revocation{Fingerprints: []string{fingerprint}}))
	checkRevoked(t, n, later)
	wants(t, n.callHTTP(listed, "/v1/status"), "200 OK")
	within(t, "the file is replaced", func() bool {
		return strings.Contains(string(must.Get(os.ReadFile(file))), fingerprint)
	})
}

// TestRenewAndRevoke follows docs/how-to/security.md under load. A follower's connection to the leader still has the
// old key when that is revoked.
func TestRenewAndRevoke(t *testing.T) {
	t.Parallel()
	d, ctx := certs.Dir(t.TempDir()), t.Context()
	ca := must.Get(d.CreateCA(testValidity))
	renew := func(id string) { must.Get(0, d.Save(id, must.Get(ca.Node(id, testValidity)), true)) }
	w := threeNodes(t, func(c *Config) { renew(c.ID); c.TLS = d.Files(c.ID) })
	renew("admin")
	config, id := must.Get(d.Files("admin").ClientConfig()), "n1"
	operator := adminAt(t, client.Options{TLS: config}, w["n1"].At.API, w["n2"].At.API)
	leads := func(m *api.Member) bool { return m.NodeId == id && m.Leader }
	if slices.ContainsFunc(must.Get(operator.Members(ctx)).Members, leads) {
		id = "n2"
	}
	reported := func() string {
		fingerprint := certs.Fingerprint(must.Get(certs.ParseLeaf(must.Get(os.ReadFile(d.Files(id).Cert)))))
		within(t, "the cluster knows the certificate", func() bool {
			list, _ := operator.Certificates(ctx, fingerprint, 0)
			return len(list.GetCertificates()) == 1 && len(list.GetCertificates()[0].Members) == 1
		})
		return fingerprint
	}
	old, load := reported(), startSteadyLoad(t, "a", []string{w[id].At.API}, config)
	load.flows()
	renew(id)
	reported()
	innocent := newVisitor(t, w[id].At, config)
	within(t, "the old key is revoked", func() bool {
		_, err := operator.RevokeCertificates(ctx, admin.Revocation{Fingerprints: []string{old}})
		return err == nil
	})
	within(t, id+" reaches the leader", func() bool {
		code, text := innocent.callHTTP(t, "GET /v1/tokens")
		if strings.Contains(text, api.ReasonRevoked) {
			t.Fatalf("%s tells an innocent client: %s", id, text)
		}
		return code == codes.OK
	})
	load.flows()
	load.end()
}
