package certs

import (
	"crypto/x509"
	"os"
	"strings"
	"testing"
	"time"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// TestPoll checks that invalid files are reported once and change nothing, and that valid ones are loaded.
func TestPoll(t *testing.T) {
	d := Dir(t.TempDir())
	ca := must(d.CreateCA(time.Hour))
	other := must(NewCA(time.Hour))
	f := d.Files("n1")
	good, key := must(ca.Node("n1", time.Hour)), NewGossipKey()
	with := func(p Pair) contents { return contents{string(ca.Cert), string(p.Cert), string(p.Key), key} }
	write := func(c contents) {
		for path, text := range map[string]string{f.CA: c.ca, f.Cert: c.cert, f.Key: c.key, f.GossipKeys: c.gossip} {
			must(0, os.WriteFile(path, []byte(text), 0o600))
		}
	}
	named := func(name string, usages ...x509.ExtKeyUsage) contents {
		c := leaf(name, usages...)
		c.DNSNames = []string{name}
		return with(must(sign(ca, time.Hour, c)))
	}
	g := with(good)
	write(g)
	s := must(Open(f))
	first := s.Current()
	for want, c := range map[string]contents{
		"is not for a node":      with(must(ca.Client("node.chorale", time.Hour))),
		"lacks the DNS name":     named("*.chorale", x509.ExtKeyUsageAny),
		"incompatible key usage": named("node.chorale", x509.ExtKeyUsageServerAuth),
		"unknown authority":      with(must(other.Node("n1", time.Hour))),
		"expired at":             with(must(ca.Node("n1", -time.Minute))),
		"does not match":         {g.ca, g.cert, string(other.Key), key},
		"complete certificates":  {g.ca + string(other.Cert[:200]), g.cert, g.key, key},
		"not a certificate":      {g.key, g.cert, g.key, key},
		":2: invalid gossip key": {g.ca, g.cert, g.key, key + "\n" + key[:32]},
		"has no gossip key":      {g.ca, g.cert, g.key, "# none\n"},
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
	write(with(must(ca.Node("renewed", 100*time.Hour))))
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
