package mqtt

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/node/admission/budget"
	"chorale/node/mqtt/packet"
	"chorale/node/service"
)

const (
	// readBytes is the size of the buffer that each connection keeps.
	readBytes = 1 << 10
	// The socket isn't read while the packets that wait for the loop have queueBytes. Each counts packetBytes more than
	// its size.
	queueBytes, packetBytes = 1 << 20, 512
	// skipBytes is what an oversized message counts. Its payload is skipped, but its topic can be this long.
	skipBytes = 64 << 10
)

// input reads the packets of a connection ahead, so that those that arrive during a commit form the next one.
// That is group commit: a client that sends 100 messages without waiting needs far fewer than 100 commits.
// The loop is the connection's main goroutine, which takes the packets and stores their messages.
type input struct {
	socket    net.Conn
	buffer    *bufio.Reader
	call      *budget.Call
	backend   service.Backend
	maxPacket int           // in bytes
	patience  time.Duration // for which the client may be silent, or 0
	bridge    bool          // the client is another broker
	// arrived wakes the loop, and taken wakes input.run.
	arrived, taken wait.Signal

	mu      sync.Mutex
	packets []packet.Packet
	bytes   int64 // charged to the call for them
	ended   error // follows the last packet
}

func newInput(socket net.Conn, call *budget.Call, backend service.Backend) *input {
	in := &input{socket: socket, call: call, backend: backend, arrived: wait.NewSignal(), taken: wait.NewSignal()}
	in.buffer = bufio.NewReaderSize(in, readBytes)
	return in
}

// packetLimit returns the size of the largest packet that a client may send.
func packetLimit(b service.Backend) int { return b.PayloadLimit() + message.MaxHeaderBytes }

// Read fills the buffer.
func (in *input) Read(b []byte) (int, error) {
	if in.patience != 0 {
		_ = in.socket.SetReadDeadline(time.Now().Add(in.patience)) // the read reports a closed connection
	}
	return in.socket.Read(b)
}

// run reads packets until that fails. It returns an error if the loop must not even finish its work.
func (in *input) run(ctx context.Context, v packet.Version) error {
	_ = in.socket.SetReadDeadline(time.Time{})
	for {
		p, bytes, err := in.next(v)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return packet.Errorf(packet.KeepAliveTimeout, "the client has sent nothing for %v", in.patience)
		}

		in.mu.Lock()
		in.ended = err
		if err == nil {
			in.packets = append(in.packets, p)
		}
		in.bytes += bytes
		in.mu.Unlock()
		in.arrived.Notify()
		if err != nil {
			return nil
		}

		// Backpressure: while the socket isn't read, TCP slows the client down.
		for in.full() {
			if !wait.For(ctx, in.taken) {
				return nil
			}
		}
	}
}

// next reads a packet, and returns how many bytes it has charged to the call.
func (in *input) next(v packet.Version) (packet.Packet, int64, error) {
	h, err := packet.ReadHeader(in.buffer)
	if err != nil {
		return nil, 0, err
	}

	size := h.Size()
	if size > in.maxPacket {
		in.maxPacket = packetLimit(in.backend) // an operator may have raised it
	}
	if size > in.maxPacket {
		size = skipBytes
	}

	bytes := int64(size + packetBytes)
	if err := in.call.ChargeMemory(bytes); err != nil {
		return nil, bytes, err
	}
	p, err := in.body(h, v)
	if err != nil {
		return nil, bytes, err
	}

	lists := int64(listEntries(p) * budget.ListEntryBytes)
	if lists > 0 {
		err = in.call.ChargeMemory(lists)
	}
	return p, bytes + lists, err
}

// oversized is a message whose payload was skipped.
type oversized struct {
	*packet.Publish
	bytes int // of the payload
	why   error
}

// body reads the rest of a packet. If a message may be dropped, neither its topic nor its size ends the connection.
//
// That applies to a bridge's messages, and to repeated ones before version 5. These clients can't be told of a refusal,
// and would send the message forever. So the loop records it in the audit log, and acknowledges it.
func (in *input) body(h packet.Header, v packet.Version) (packet.Packet, error) {
	fits := h.Size() <= in.maxPacket
	lenient := mayDrop(v, in.bridge, h.Dup())
	if h.Type != packet.TypePublish || (fits && !lenient) {
		return packet.ReadBody(in.buffer, h, v, in.maxPacket)
	}

	p, unread, err := packet.ReadUnchecked(in.buffer, h, in.maxPacket)
	if err != nil || fits {
		return p, err
	}
	if !lenient {
		return nil, topicError{h.TooLarge(in.maxPacket), p.Topic}
	}
	if _, err := io.CopyN(io.Discard, in.buffer, int64(unread)); err != nil {
		return nil, err
	}
	return oversized{p, unread, h.TooLarge(in.maxPacket)}, nil
}

// listEntries counts the parts of a packet that can take far more memory than they took in the packet.
func listEntries(p packet.Packet) int {
	switch p := p.(type) {
	case *packet.Publish:
		return len(p.Properties.User) + len(p.Properties.SubscriptionIDs)
	case *packet.Ack:
		return len(p.Properties.User)
	case *packet.Subscribe:
		return len(p.Properties.User) + len(p.Subscriptions)
	case *packet.Unsubscribe:
		return len(p.Properties.User) + len(p.Filters)
	}
	return int(budget.Size(p) / budget.ListEntryBytes)
}

func (in *input) full() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.bytes >= queueBytes
}

// closed reports whether the last packet has arrived.
func (in *input) closed() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.ended != nil
}

// take returns the packets that have arrived, the bytes that are charged for them, and the error that follows them.
func (in *input) take() (packets []packet.Packet, bytes int64, ended error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	packets, bytes = in.packets, in.bytes
	in.packets, in.bytes = nil, 0
	in.taken.Notify()
	return packets, bytes, in.ended
}
