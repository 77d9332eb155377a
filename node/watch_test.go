package node

import (
	"io"
	"net/http"
	"strings"
	"testing"
)

// TestLeaderUnreachable checks that a follower reports that it isn't ready if Raft works but the API of the leader
// can't be called.
func TestLeaderUnreachable(t *testing.T) {
	t.Parallel()
	w := &testCluster{t: t, nodes: map[string]*testNode{}, seeds: freeAddresses(t, 2)}
	for i, id := range []string{"n1", "n2"} {
		w.add(id, func(c *Config) {
			c.BootstrapExpect, c.Gossip, c.apiAddress = 2, w.seeds[i], "127.0.0.1:1" // nobody listens there
		})
	}
	t.Cleanup(func() {
		for id := range w.nodes {
			if err := w.stop(id); err != nil {
				t.Errorf("%s ended with %v", id, err)
			}
		}
	})
	for _, n := range w.nodes {
		n.at = <-n.ready
	}
	within(t, "the leader is ready, and the follower says why it isn't", func() bool {
		const why = "cannot reach the API of the leader"
		a, b := readyz(t, w.nodes["n1"].at.HTTP), readyz(t, w.nodes["n2"].at.HTTP)
		return a == "ok\n" && strings.Contains(b, why) || b == "ok\n" && strings.Contains(a, why)
	})
}

func readyz(t *testing.T, address string) string {
	t.Helper()
	r, err := http.Get("http://" + address + "/readyz")
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}
