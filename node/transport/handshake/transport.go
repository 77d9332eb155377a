package handshake

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
)

// This file receives Raft's calls. hashicorp/raft sends them, but its receiver can't be configured, and reads an entry
// in steps of 256 KiB, each into a new and larger buffer. An entry of 1 MiB then costs 2.5 MiB of memory and three more
// copies, and one of 16 MiB costs 520 MiB.
//
// A call is one byte for its kind, and the request in msgpack. The bytes of a snapshot follow its request. The answer
// is the text of an error, which may be empty, and the response.

const (
	// allocationStep is how many elements the decoder allocates before they arrive. That limits the cost of a damaged
	// length: to 4 MiB for bytes, and to 32 MiB for the list of entries. A larger entry is allocated in several steps.
	allocationStep = 4 << 20
	// readBufferBytes is small, so that most of a large entry is read straight to its place.
	readBufferBytes = 16 << 10
	// acceptPause is the pause after Accept has failed, for example because too many files are open.
	acceptPause = time.Second
)

// newRequest is indexed by the kind of a call.
var newRequest = [...]func() any{
	func() any { return new(raft.AppendEntriesRequest) },
	func() any { return new(raft.RequestVoteRequest) },
	func() any { return new(raft.InstallSnapshotRequest) },
	func() any { return new(raft.TimeoutNowRequest) },
	func() any { return new(raft.RequestPreVoteRequest) },
}

// Transport is Raft's transport. It is safe for concurrent use.
type Transport struct {
	*raft.NetworkTransport // only makes calls

	layer       *Layer
	log         hclog.Logger
	calls       chan raft.RPC
	onHeartbeat atomic.Pointer[func(raft.RPC)]
	closed      <-chan struct{}
}

// NewTransport returns Raft's transport. Closing the transport also closes the layer.
func NewTransport(l *Layer, addresses raft.ServerAddressProvider) *Transport {
	closed := make(chan struct{})
	t := &Transport{layer: l, log: l.Log.Named("transport"), calls: make(chan raft.RPC), closed: closed}
	t.NetworkTransport = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		ServerAddressProvider: addresses,
		Logger:                t.log,
		Stream:                dialer{l, closed},
		MaxPool:               connectionsKept,
		MaxRPCsInFlight:       requestsInFlight,
		Timeout:               rpcTimeout,
	})
	go t.listen()
	return t
}

// dialer is a layer that never accepts a connection.
type dialer struct {
	*Layer
	closed chan struct{}
}

// Accept implements net.Listener.
func (d dialer) Accept() (net.Conn, error) {
	<-d.closed
	return nil, net.ErrClosed
}

// Close implements net.Listener. Raft calls it only once.
func (d dialer) Close() error {
	close(d.closed)
	return d.Layer.Close()
}

// Consumer implements raft.Transport.
func (t *Transport) Consumer() <-chan raft.RPC { return t.calls }

// SetHeartbeatHandler implements raft.Transport. The handler must not be nil.
func (t *Transport) SetHeartbeatHandler(handle func(raft.RPC)) { t.onHeartbeat.Store(&handle) }

func (t *Transport) listen() {
	for !t.IsShutdown() {
		conn, err := t.layer.Accept()
		if err == nil {
			go t.serve(conn)
			continue
		}

		select {
		case <-t.closed:
		case <-time.After(acceptPause):
			t.log.Error("failed to accept connection", "error", err)
		}
	}
}

// serve answers the calls of a connection, one after the other.
func (t *Transport) serve(conn net.Conn) {
	defer conn.Close()
	handle := new(codec.MsgpackHandle)
	handle.MaxInitLen = allocationStep
	r, w := bufio.NewReaderSize(conn, readBufferBytes), bufio.NewWriter(conn)
	decoder, encoder := codec.NewDecoder(r, handle), codec.NewEncoder(w, handle)

	for {
		call, err := readCall(r, decoder)
		if err != nil {
			if !errors.Is(err, io.EOF) {
				t.log.Error("failed to decode incoming command", "error", err)
			}
			return
		}

		answer, ok := t.pass(call)
		if !ok {
			return
		}
		text := ""
		if answer.Error != nil {
			text = answer.Error.Error()
		}
		if errors.Join(encoder.Encode(text), encoder.Encode(answer.Response), w.Flush()) != nil {
			return // the caller reports the broken connection
		}
	}
}

// readCall reads the next call. The decoder must read from r.
func readCall(r *bufio.Reader, decoder *codec.Decoder) (raft.RPC, error) {
	kind, err := r.ReadByte()
	if err != nil {
		return raft.RPC{}, err
	}
	if int(kind) >= len(newRequest) {
		return raft.RPC{}, fmt.Errorf("unknown kind %d", kind)
	}

	call := raft.RPC{Command: newRequest[kind]()}
	err = decoder.Decode(call.Command)
	if q, ok := call.Command.(*raft.InstallSnapshotRequest); ok {
		call.Reader = io.LimitReader(r, q.Size)
	}
	return call, err
}

// pass gives a call to Raft, and waits for the answer. It returns false if the transport is closed first.
func (t *Transport) pass(call raft.RPC) (answer raft.RPCResponse, ok bool) {
	answered := make(chan raft.RPCResponse, 1)
	call.RespChan = answered
	if handle := t.onHeartbeat.Load(); handle != nil && isHeartbeat(call) {
		(*handle)(call) // Raft's main loop may be waiting for the disk
	} else {
		select {
		case t.calls <- call:
		case <-t.closed:
			return answer, false
		}
	}

	select {
	case answer = <-answered:
		return answer, true
	case <-t.closed:
		return answer, false
	}
}

// isHeartbeat reports whether a call only asserts its sender's leadership.
func isHeartbeat(call raft.RPC) bool {
	q, ok := call.Command.(*raft.AppendEntriesRequest)
	return ok && q.Term != 0 && len(q.Entries) == 0 && q.PrevLogEntry == 0 && q.PrevLogTerm == 0 &&
		q.LeaderCommitIndex == 0
}
