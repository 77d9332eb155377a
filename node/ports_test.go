package node_test

import (
	"io"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"testing"

	"chorale/internal/must"
)

var unauthenticatedGauge = regexp.MustCompile(`\nchorale_unauthenticated_connections (\d+)\n`)

// TestEveryPortCounts checks that the budget sees silent connections on each port, and that the node serves meanwhile.
// The tests of the budget show what happens when there are too many.
func TestEveryPortCounts(t *testing.T) {
	t.Parallel()
	const silent = 20
	a, _ := boot(t, single(t, t.TempDir()))
	web := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	counted := func() int {
		r := must.Get(web.Get("http://" + a.HTTP + "/metrics"))
		defer r.Body.Close()
		return must.Get(strconv.Atoi(unauthenticatedGauge.FindStringSubmatch(string(must.Get(io.ReadAll(r.Body))))[1]))
	}

	for name, address := range map[string]string{"API": a.API, "HTTP": a.HTTP, "Raft": a.Raft, "gossip": a.Gossip} {
		// Some ports soon close a silent connection, so the test adds more until enough are open at once.
		var conns []net.Conn
		within(t, "connections count on the port for "+name, func() bool {
			conns = append(conns, must.Get(net.Dial("tcp", address)))
			return counted() >= silent
		})
		publish(t, dial(t, a.API), "a", name)

		for _, conn := range conns {
			conn.Close()
		}
		within(t, "they no longer count", func() bool { return counted() < silent/4 })
	}
}
