package choraletest_test

import (
	"net"
	"net/http"
	"slices"
	"testing"

	"chorale/client"
	"chorale/internal/must"
	"chorale/node"
	"chorale/node/choraletest"

	"go.uber.org/goleak"
)

// TestMain looks for goroutine leaks. memberlist doesn't wait for its last probe, which ends by itself.
func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).probeNode"),
		// Raft never answers the entries that a killed node was about to apply; see 27 in node/consensus/DESIGN.md.
		goleak.IgnoreAnyFunction("chorale/node/consensus.(*committer).await.func1"))
}

func publish(t *testing.T, c *client.Client, payload string) error {
	t.Helper()
	p, err := c.Publisher(client.PublisherOptions{})
	must.OK(t, err)
	_, err = p.Publish(t.Context(), client.Message{Topic: "a", Payload: []byte(payload)}).Wait(t.Context())
	return err
}

func holds(t *testing.T, c *client.Client, want ...string) {
	t.Helper()
	s, err := c.Subscribe(t.Context(), client.SubscribeOptions{Filters: []string{"a"}, Until: client.AtTip()})
	must.OK(t, err)
	var got []string
	for d, err := range s.Messages(t.Context()) {
		must.OK(t, err)
		got = append(got, string(d.Payload))
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func listens(address string) bool {
	conn, err := net.Dial("tcp", address)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

func TestSingleNode(t *testing.T) {
	t.Parallel()
	c := choraletest.Start(t, choraletest.Configure(func(c *node.Config) { c.PayloadLimit = 4 }))
	must.OK(t, publish(t, c.Client(), "x"))
	if publish(t, c.Client(), "too long") == nil {
		t.Error("the node ignores its configuration")
	}
	c.KillLeader()
	if listens(c.Addresses()[0]) || listens(c.HTTPAddresses()[0]) {
		t.Error("the killed node still listens")
	}
	c.Restart()
	holds(t, c.Client(), "x")
	response, err := http.Get("http://" + c.HTTPAddresses()[0] + "/readyz")
	must.OK(t, err)
	response.Body.Close()
	if response.StatusCode != http.StatusOK {
		t.Errorf("/readyz: %s", response.Status)
	}
}

func TestFailover(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	c := choraletest.Start(t, choraletest.Nodes(3))
	must.OK(t, publish(t, c.Client(), "x"))
	first := c.KillLeader()
	must.OK(t, publish(t, c.Client(), "y"))
	if c.Leader() == first {
		t.Errorf("the killed node %d leads", first)
	}
	c.Restart()
	c.Kill((first + 1) % 3) // the majority now needs the restarted node
	must.OK(t, publish(t, c.Client(), "z"))
	holds(t, c.Client(), "x", "y", "z")
}
