package api

import (
	"bytes"
	"crypto/rand"
	"errors"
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
	if n, err := conn.Write(data); n != len(data) || err != nil || len(writes) != 3 || !bytes.Equal(bytes.Join(writes, nil), data) {
		t.Errorf("%d bytes in %d writes: %v", n, len(writes), err)
	}
	for _, broken = range []error{net.ErrClosed, nil} {
		if n, err := conn.Write(data); n != 0 || !errors.Is(err, net.ErrClosed) {
			t.Errorf("a broken connection took %d bytes: %v", n, err)
		}
	}
}
