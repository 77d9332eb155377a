package membership

import (
	"bytes"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

// TestRollingEncryption checks that nodes in adjacent steps of a rolling change reach each other by UDP and TCP.
func TestRollingEncryption(t *testing.T) {
	a, b := bytes.Repeat([]byte("a"), 32), bytes.Repeat([]byte("b"), 32)
	var previous *Gossip
	for i, c := range []Config{
		{},
		{Keys: [][]byte{a}, AcceptPlaintext: true, SendPlaintext: true},
		{Keys: [][]byte{a}, AcceptPlaintext: true},
		{Keys: [][]byte{a}}, {Keys: [][]byte{a, b}}, {Keys: [][]byte{b, a}}, {Keys: [][]byte{b}},
	} {
		c.ID = fmt.Sprint("n", i)
		c.Bind = "127.0.0.1:0"
		c.Log = hclog.NewNullLogger()
		g, err := Start(c)
		if err != nil {
			t.Fatal(err)
		}
		defer g.Close()
		for deadline := time.Now().Add(time.Minute); previous != nil; {
			to, _ := net.ResolveUDPAddr("udp", previous.address)
			_, udp := g.list.Ping(previous.config.ID, to)
			_, tcp := g.list.Join([]string{previous.address})
			if udp == nil && tcp == nil {
				break
			} else if time.Now().After(deadline) {
				t.Fatalf("step %d: UDP: %v, TCP: %v", i, udp, tcp)
			}
		}
		previous = g
	}
}
