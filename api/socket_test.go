package api

import (
	"bytes"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
)

type writeConn struct {
	net.Conn
	write func([]byte) (int, error)
}

func (c writeConn) Write(b []byte) (int, error) { return c.write(b) }

// TestCoalesce checks that records reach the network in few writes, and that a failed write is reported and permanent.
func TestCoalesce(t *testing.T) {
	var writes [][]byte
	var broken error
	socket := NewSocket(writeConn{write: func(b []byte) (int, error) {
		writes = append(writes, slices.Clone(b))
		return len(b), broken
	}})
	conn := socket.Coalesce(writeConn{write: func(b []byte) (int, error) {
		for record := range slices.Chunk(b, 16<<10) {
			socket.Write(record)
		}
		return len(b), nil
	}})
	data := make([]byte, 2*socketBufferBytes+1)
	rand.Read(data)
	if n, err := conn.Write(data); n != len(data) || err != nil || len(writes) != 3 ||
		!bytes.Equal(bytes.Join(writes, nil), data) {
		t.Errorf("%d bytes in %d writes: %v", n, len(writes), err)
	}
	for _, broken = range []error{net.ErrClosed, nil} {
		if n, err := conn.Write(data); n != 0 || !errors.Is(err, net.ErrClosed) {
			t.Errorf("a broken connection took %d bytes: %v", n, err)
		}
	}
}

// TestSocketRead checks that no bytes are lost between the two buffers, and that a quiet socket
// holds only the small one.
func TestSocketRead(t *testing.T) {
	near, far := net.Pipe()
	var sent []byte
	go func() {
		defer far.Close()
		for _, size := range []int{1, idleReadBytes, 3 * socketReadBytes, 7, idleReadBytes + 1, 9} {
			b := make([]byte, size)
			rand.Read(b)
			far.Write(b)
			sent = append(sent, b...)
		}
	}()
	socket := NewSocket(near)
	if got, err := io.ReadAll(socket); err != nil || !bytes.Equal(got, sent) || socket.large != nil {
		t.Errorf("got %d of %d bytes, holds a large buffer: %v, error: %v", len(got), len(sent), socket.large != nil, err)
	}
}
