package procs

import (
	"net"
	"sync"
	"time"
)

const (
	linkChunkBytes = 256 << 10
	// linkChunks limits the reads that are on their way. It is large enough that gRPC's window is the tighter limit.
	linkChunks = 4096
)

// Delay relays the TCP connections of a listener to an address, and delays each direction. It returns when the listener
// is closed. The benchmarks of mirrors use it to imitate the link to a distant cluster.
func Delay(l net.Listener, address string, delay time.Duration) {
	for {
		near, err := l.Accept()
		if err != nil {
			return
		}
		go connect(near, address, delay)
	}
}

// connect relays a connection until both directions have ended. As in a network, what a process has sent still arrives
// after its death.
func connect(near net.Conn, address string, delay time.Duration) {
	defer near.Close()
	far, err := net.Dial("tcp", address)
	if err != nil {
		time.Sleep(2 * delay) // a refusal takes a round trip, too
		return
	}
	defer far.Close()

	var both sync.WaitGroup
	both.Go(func() { relay(near, far.(*net.TCPConn), delay) })
	both.Go(func() { relay(far, near.(*net.TCPConn), delay) })
	both.Wait()
}

var linkBuffers = sync.Pool{New: func() any { return new([linkChunkBytes]byte) }}

// relay copies one direction. It keeps reading while earlier chunks wait, so their delays overlap instead of adding up.
func relay(from net.Conn, to *net.TCPConn, delay time.Duration) {
	type chunk struct {
		data   []byte
		buffer *[linkChunkBytes]byte // to return to the pool, or nil
		due    time.Time
	}
	chunks := make(chan chunk, linkChunks)

	go func() {
		defer close(chunks)
		buffer := linkBuffers.Get().(*[linkChunkBytes]byte)
		for {
			n, err := from.Read(buffer[:])
			c := chunk{data: buffer[:n], due: time.Now().Add(delay)}
			// Copy a small read, so that it doesn't occupy a whole buffer while it waits.
			if n < linkChunkBytes/8 {
				c.data = append([]byte(nil), c.data...)
			} else {
				c.buffer = buffer
				buffer = linkBuffers.Get().(*[linkChunkBytes]byte)
			}

			chunks <- c
			if err != nil {
				return
			}
		}
	}()

	for c := range chunks {
		time.Sleep(time.Until(c.due))
		to.Write(c.data) // if it fails, the other direction ends, too
		if c.buffer != nil {
			linkBuffers.Put(c.buffer)
		}
	}
	to.CloseWrite()
}
