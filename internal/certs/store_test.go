package certs

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
)

// TestPoll checks that invalid files are reported once and change nothing, and that valid ones are loaded.
func TestPoll(t *testing.T) {
	d := Dir(t.TempDir())
	ca := must.Get(d.CreateCA(time.Hour))
	other := must.Get(NewCA(time.Hour))
	f := d.Files("n1")
	good, key := must.Get(ca.Node("n1", time.Hour)), NewGossipKey()
	clients := must.Get(d.ClientCA())
	with := func(p Pair) contents {
		return contents{string(ca.Cert), string(p.Cert), string(p.Key), key, string(clients.Cert)}
	}
	write := func(c contents) {
		for path, text := range map[string]string{
			f.CA: c.ca, f.Cert: c.cert, f.Key: c.key, f.GossipKeys: c.gossip, f.ClientCA: c.clientCA,
		} {
			must.Get(0, os.WriteFile(path, []byte(text), 0o600))
		}
	}
	named := func(name string, usages ...x509.ExtKeyUsage) contents {
		c := leaf(name, usages...)
		c.DNSNames = []string{name}
		return with(must.Get(sign(ca, time.Hour, c)))
	}
	g := with(good)
	write(g)
	s := must.Get(Open(f))
	first := s.Current()
	for want, c := range map[string]contents{
		"is not for a node":      with(must.Get(ca.Client("node.chorale", time.Hour))),
		"lacks the DNS name":     named("*.chorale", x509.ExtKeyUsageAny),
		"incompatible key usage": named("node.chorale", x509.ExtKeyUsageServerAuth),
		"unknown authority":      with(must.Get(other.Node("n1", time.Hour))),
		"expired at":             with(must.Get(ca.Node("n1", -time.Minute))),
		"does not match":         {g.ca, g.cert, string(other.Key), key, g.clientCA},
		"complete certificates":  {g.ca + string(other.Cert[:200]), g.cert, g.key, key, g.clientCA},
		"not a certificate":      {g.key, g.cert, g.key, key, g.clientCA},
		":2: invalid gossip key": {g.ca, g.cert, g.key, key + "\n" + key[:32], g.clientCA},
		"in --tls-client-ca":     with(must.Get(clients.Node("n1", time.Hour))),
		"is in both":             {g.ca + g.clientCA, g.cert, g.key, key, g.clientCA},
		"client-ca.crt: want":    {g.ca, g.cert, g.key, key, ""},
		"has no gossip key":      {g.ca, g.cert, g.key, "# none\n", g.clientCA},
	} {
		write(c)
		early, err, again := s.Poll(), s.Poll(), s.Poll()
		if early != nil || again != nil || err == nil || !strings.Contains(err.Error(), want) ||
			strings.Contains(err.Error(), key[:32]) {
			t.Errorf("%s: three polls returned %v, %v, %v", want, early, err, again)
		}
		if s.Reload() == nil || s.Current() != first {
			t.Fatalf("%s: the files were loaded", want)
		}
	}
	write(with(must.Get(ca.Node("renewed", 100*time.Hour))))
	if s.Poll() != nil || s.Current() != first || s.Poll() != nil || s.Current() == first {
		t.Fatal("valid files weren't loaded at the second poll")
	}
	if set := s.Current(); !set.Expires.Equal(ca.Expires) || set.ExpiresSoon(ca.Expires.Add(-time.Hour)) ||
		!set.ExpiresSoon(ca.Expires.Add(-time.Minute)) {
		t.Errorf("the set expires at %v, the CA at %v", set.Expires, ca.Expires)
	}
	for _, secret := range []string{key, g.key} {
		if _, err := read("key", secret); err == nil || strings.Contains(err.Error(), secret) {
			t.Errorf("a secret in place of a path: %v", err)
		}
	}
}

// TestClientCAMakesNoNode lets the holder of the clients' CA ask for a node's certificate, in each hierarchy of CAs.
func TestClientCAMakesNoNode(t *testing.T) {
	// below returns a CA that may sign further CAs. Its certificate comes before those of its ancestors.
	below := func(parent *CA, name string) *CA {
		c := &x509.Certificate{Subject: pkix.Name{CommonName: name}, IsCA: true, KeyUsage: x509.KeyUsageCertSign}
		c.DNSNames = []string{api.NodeName}
		p := must.Get(sign(parent, time.Hour, c))
		if parent != nil {
			p.Cert = append(p.Cert, parent.Cert...)
		}
		return must.Get(parseCA(p.Cert, p.Key))
	}
	root := below(nil, "root")
	for name, c := range map[string]struct{ nodes, clients *CA }{
		"separate":            {root, below(nil, "clients")},
		"same names":          {root, below(nil, "root")},
		"siblings":            {below(root, "nodes"), below(root, "clients")},
		"clients below nodes": {root, below(root, "clients")},
		"nodes below clients": {below(root, "nodes"), root},
	} {
		alone := func(ca *CA) string {
			return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.signer.Leaf.Raw}))
		}
		own := must.Get(c.nodes.Node("n", time.Hour))
		files := contents{alone(c.nodes), string(own.Cert) + string(c.nodes.Cert), string(own.Key), NewGossipKey(), ""}
		files.clientCA = alone(c.clients)
		set := must.Get(Files{ClientCA: "file"}.parse(files))
		// try reports whether a certificate is accepted, and whether as a node's. Its holder shows all CAs.
		try := func(p Pair, ca *CA) (accepted, node bool) {
			chain := must.Get(parseBundle("", string(slices.Concat(p.Cert, ca.Cert, c.nodes.Cert))))
			paths, _ := chain[0].Verify(x509.VerifyOptions{
				Roots: set.CAs, Intermediates: chain.pool(), KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
			})
			_, asClient := set.Verify(chain, x509.ExtKeyUsageClientAuth, false, time.Now())
			_, asCaller := set.Verify(chain, x509.ExtKeyUsageClientAuth, true, time.Now())
			_, asServer := set.Verify(chain, x509.ExtKeyUsageServerAuth, true, time.Now())
			return asClient == nil, asCaller == nil || asServer == nil || set.IsNode(paths)
		}
		if accepted, node := try(own, c.nodes); !accepted || !node {
			t.Errorf("%s: a node is refused", name)
		}
		impostor := below(c.clients, c.nodes.signer.Leaf.Subject.CommonName)
		for i, ca := range []*CA{c.clients, impostor, below(impostor, "deeper")} {
			for _, p := range []Pair{must.Get(ca.Node("n", time.Hour)), ca.Pair} {
				if accepted, node := try(p, ca); !accepted || node {
					t.Errorf("%s, %d intermediates: accepted: %v, as a node: %v", name, i, accepted, node)
				}
			}
		}
		forged := must.Get(ParseLeaf(must.Get(c.clients.Node("n", time.Hour)).Cert))
		if must.Get(Files{}.parse(files)).IsNode([]Path{{forged, c.clients.signer.Leaf}}) {
			t.Errorf("%s: an open connection becomes a node's when its CA is removed", name)
		}
	}
}
