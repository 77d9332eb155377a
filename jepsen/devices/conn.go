package devices

import (
	"bufio"
	"context"
	"fmt"
	"net"

	"chorale/node/mqtt/packet"
)

// maxPacket limits the packets that a client accepts, in bytes.
const maxPacket = 1 << 20

// Conn is the client's end of an MQTT connection. It only sends and receives packets, and knows nothing of their
// meaning. One goroutine may send while another one receives.
// The test clients use it instead of an MQTT library, so that they can stop in the middle of an exchange.
type Conn struct {
	net.Conn
	version packet.Version
	in      *bufio.Reader
	out     []byte
}

// Connect sends a CONNECT, and waits for a CONNACK that accepts it. It closes the connection if that fails, or if ctx
// ends first.
func Connect(ctx context.Context, raw net.Conn, hello *packet.Connect) (_ *Conn, _ *packet.Connack, err error) {
	stop := context.AfterFunc(ctx, func() { raw.Close() })
	defer func() {
		stop()
		if err != nil {
			raw.Close()
		}
	}()

	c := &Conn{Conn: raw, version: hello.Version, in: bufio.NewReader(raw)}
	if err := c.Send(hello); err != nil {
		return nil, nil, err
	}

	ack, err := Expect[*packet.Connack](c)
	if err != nil {
		return nil, nil, err
	}
	if ack.Reason.Failed() {
		return nil, nil, fmt.Errorf("the connection was refused: %v %s", ack.Reason, ack.Properties.ReasonString)
	}
	return c, ack, nil
}

// Send sends packets with one write.
func (c *Conn) Send(packets ...packet.Packet) (err error) {
	c.out = c.out[:0]
	for _, p := range packets {
		c.out, err = packet.Append(c.out, p, c.version)
		if err != nil {
			return err
		}
	}
	_, err = c.Write(c.out)
	return err
}

// Receive waits for the next packet. The error is a *packet.Error if the server broke the protocol.
func (c *Conn) Receive() (packet.Packet, error) { return packet.Read(c.in, c.version, maxPacket) }

// Buffered returns how many bytes have arrived that Receive hasn't used yet.
func (c *Conn) Buffered() int { return c.in.Buffered() }

// Expect is like Conn.Receive, but takes any other type of packet for an error.
func Expect[P packet.Packet](c *Conn) (P, error) {
	got, err := c.Receive()
	want, ok := got.(P)
	if err == nil && !ok {
		err = packet.Errorf(packet.ProtocolError, "got the %v %+v, want a %T", got.Type(), got, want)
	}
	return want, err
}
