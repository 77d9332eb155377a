package membership

import (
	"io"
	"net"
	"testing"
	"time"

	"chorale/internal/must"
)

func bindLoopback(t *testing.T) *transport {
	tr := must.Get(bind("127.0.0.1", 0))
	t.Cleanup(func() { tr.Shutdown() })
	return tr
}

func connect(t *testing.T, to net.Addr) net.Conn {
	conn := must.Get(net.Dial(to.Network(), to.String()))
	t.Cleanup(func() { conn.Close() })
	return conn
}

// memberlist buffers a whole stream before it checks the key.
func TestLongStreamIsCut(t *testing.T) {
	tr := bindLoopback(t)
	tr.start(nil, func(string) bool { return false })

	sender := connect(t, tr.tcp.Addr())
	go func() {
		_, _ = sender.Write(make([]byte, 2*maxStreamBytes)) // it fails if the receiver closes first
		sender.Close()
	}()

	stream := <-tr.streams
	defer stream.Close()
	must.Equal(t, must.Get(io.Copy(io.Discard, stream)), maxStreamBytes)
}

// TestOnlyPacketsOfStrangersAreDropped lets a stranger and a node take turns. The limit follows from the time that this
// has taken, so it holds on a machine of any speed.
func TestOnlyPacketsOfStrangersAreDropped(t *testing.T) {
	began := time.Now()
	tr := bindLoopback(t)
	stranger, node := connect(t, tr.udp.LocalAddr()), connect(t, tr.udp.LocalAddr())
	tr.start(nil, func(address string) bool { return address == node.LocalAddr().String() })

	strange := 0
	for range 10 * strangePackets {
		must.Get(io.WriteString(stranger, "stranger"))
		must.Get(io.WriteString(node, "node"))
		for string((<-tr.packets).Buf) != "node" {
			strange++
		}
	}

	limit := strangePackets * (1 + time.Since(began).Seconds())
	if strange < strangePackets || float64(strange) > limit {
		t.Errorf("%d packets of the stranger have passed, want %d to %.0f", strange, strangePackets, limit)
	}
}
