package node_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/membership"
	. "chorale/node"
	"chorale/node/internal/nodetest"
)

// resolvesTo returns a resolver with a fixed answer.
func resolvesTo(ip string) func(context.Context, string) ([]string, error) {
	return func(context.Context, string) ([]string, error) { return []string{ip}, nil }
}

// TestWithoutDNS runs nodes that can't resolve each other's names. Two of them then restart without their own.
func TestWithoutDNS(t *testing.T) {
	if testing.Short() {
		t.Skip("starts several nodes, and waits for an election")
	}
	t.Parallel()
	w := threeNodes(t, func(c *Config) {
		c.Advertise = c.ID + "..invalid" // the resolver asks no server for such a name
		c.SetLookup(resolvesTo("127.0.0.1"))
	})
	if err := errors.Join(w["n1"].Stop(), w["n2"].Stop(), w["n3"].Stop()); err != nil {
		t.Fatal(err)
	}
	w["n1"].Config.SetLookup(nil)
	w["n2"].Config.SetLookup(func(ctx context.Context, _ string) ([]string, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	})
	w["n1"].Start()
	w["n2"].Start()
	for _, id := range []string{"n1", "n2"} {
		nodetest.AwaitReady(w[id])
		if err := settled(func() error { // one of them forwards this call
			_, err := w[id].Admin().GetRetention(t.Context(), &api.GetRetentionRequest{})
			return err
		}); err != nil {
			t.Errorf("%s: %v", id, err)
		}
	}
}

// TestOutdatedOwnName checks which address a node gossips if DNS fails, or answers with an address of another machine.
func TestOutdatedOwnName(t *testing.T) {
	t.Parallel()
	const elsewhere = "192.0.2.7"
	if IsLocal(elsewhere) {
		t.Skip("this system lets a process bind any address")
	}
	for name, x := range map[string]struct {
		wasLocal bool
		lookup   func(context.Context, string) ([]string, error)
		want     string
	}{
		"moved, and DNS is outdated": {true, resolvesTo(elsewhere), "127.0.0.1:"},
		"moved, and DNS is down":     {true, nil, "127.0.0.1:"},
		"NAT, and DNS is down":       {false, nil, elsewhere + ":"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := single(t, t.TempDir())
			_, stop := boot(t, c)
			if err := stop(); err != nil {
				t.Fatal(err)
			}
			c.Advertise = "n1..invalid"
			c.SetLookup(x.lookup)
			edit(t, c.Dir, func(id *membership.Identity) {
				id.Host = membership.Host{Name: c.Advertise, IP: elsewhere, Local: x.wasLocal}
			})
			at, _ := boot(t, c)
			wants(t, at.Gossip, x.want)
		})
	}
}

// TestLateInterface starts a node before its machine has the address of its name. It must not keep another address.
func TestLateInterface(t *testing.T) {
	t.Parallel()
	const before, late = "192.0.2.7", "127.0.0.2"
	if IsLocal(before) || !IsLocal(late) {
		t.Skip("this system has other local addresses")
	}
	c := single(t, t.TempDir())
	_, stop := boot(t, c)
	must.Get(0, stop())
	c.Advertise = "n1..invalid"
	edit(t, c.Dir, func(id *membership.Identity) { id.Host = membership.Host{Name: c.Advertise, IP: before, Local: true} })
	var up atomic.Bool
	c.Listening = func() { up.Store(true) }
	c.SetLookup(func(context.Context, string) ([]string, error) {
		if !up.Load() {
			return nil, errors.New("network is unreachable")
		}
		return []string{late}, nil
	})
	wants(t, refused(t, c), "but it is at "+late)
	at, _ := boot(t, c)
	wants(t, at.Gossip, late)
}
