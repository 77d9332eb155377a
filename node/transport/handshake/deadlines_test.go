package handshake

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// slowLink is a listener whose connections are in memory, and have no buffer.
type slowLink struct {
	net.Listener
	bytesPerSecond int
	accepted       chan net.Conn
	dialed         int
}

func (l *slowLink) Accept() (net.Conn, error) {
	if conn, ok := <-l.accepted; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (l *slowLink) Close() error {
	close(l.accepted)
	return nil
}

func (l *slowLink) connect(context.Context, string) (net.Conn, error) {
	l.dialed++
	caller, called := net.Pipe()
	l.accepted <- slowReader{called, l.bytesPerSecond}
	return caller, nil
}

type slowReader struct {
	net.Conn
	bytesPerSecond int
}

func (c slowReader) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b[:min(len(b), 16<<10)])
	time.Sleep(time.Duration(n) * time.Second / time.Duration(c.bytesPerSecond))
	return n, err
}

// linked has the transports of two nodes. It lives in a synctest bubble.
type linked struct {
	leader, follower *Transport
	link             *slowLink
}

const mbit = 1_000_000 / 8

var followerAddress = Address("follower", "host:1")

func newLinked(t *testing.T, bytesPerSecond int) linked {
	link := &slowLink{bytesPerSecond: bytesPerSecond, accepted: make(chan net.Conn)}
	start := func(id raft.ServerID, l net.Listener) *Transport {
		transport := NewTransport(&Layer{
			Listener: l, Connect: link.connect, Log: hclog.NewNullLogger(),
			Node: Node{
				ID: id, Cluster: func() raftfsm.ClusterID { return raftfsm.ClusterID{1} },
				Directory: func() members.Directory { return members.Directory{} },
				Members:   func() members.List { return nil },
			},
		}, nil)
		t.Cleanup(func() { must.OK(t, transport.Close()) })
		return transport
	}
	return linked{start("leader", &slowLink{accepted: make(chan net.Conn)}), start("follower", link), link}
}

// answer reads the next call completely, and answers it after a pause.
func (l linked) answer(pause time.Duration) {
	call := <-l.follower.Consumer()
	var err error
	if call.Reader != nil {
		_, err = io.Copy(io.Discard, call.Reader)
	}
	time.Sleep(pause)
	call.Respond(&raft.InstallSnapshotResponse{Success: true}, err) // the other answers have this field, too
}

func (l linked) sendSnapshot(size int, data io.Reader) error {
	q := &raft.InstallSnapshotRequest{Size: int64(size)}
	return l.leader.InstallSnapshot("follower", followerAddress, q, new(raft.InstallSnapshotResponse), data)
}

func entryOf(size int) *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{Entries: []*raft.Log{{Data: make([]byte, size)}}}
}

func (l linked) sendEntry(size int) error {
	return l.leader.AppendEntries("follower", followerAddress, entryOf(size), new(raft.AppendEntriesResponse))
}

func (l linked) pipeEntry(size int) error {
	p, err := l.leader.AppendEntriesPipeline("follower", followerAddress)
	if err != nil {
		return err
	}
	defer p.Close()
	if _, err := p.AppendEntries(entryOf(size), new(raft.AppendEntriesResponse)); err != nil {
		return err
	}
	return (<-p.Consumer()).Error()
}

var transfers = map[string]func(l linked, size int) error{
	"snapshot": func(l linked, size int) error { return l.sendSnapshot(size, bytes.NewReader(make([]byte, size))) },
	"entry":    linked.sendEntry,
	"pipeline": linked.pipeEntry,
}

// TestSlowCallsSucceed sends calls that take far longer than any deadline.
func TestSlowCallsSucceed(t *testing.T) {
	for name, send := range transfers {
		synctest.Test(t, func(t *testing.T) {
			l := newLinked(t, mbit/2)
			go l.answer(rpcTimeout - time.Second)
			if err := send(l, 4<<20); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
}

// TestSlowRestoreSucceeds checks that the follower has more time for a large snapshot than for an entry.
func TestSlowRestoreSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLinked(t, 10*mbit)
		go l.answer(5 * rpcTimeout)
		must.OK(t, transfers["snapshot"](l, 4<<20))
	})
}

// TestIdleConnectionStays checks that the deadline of one request doesn't hit the pause after it.
func TestIdleConnectionStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLinked(t, 10*mbit)
		for _, size := range []int{1 << 20, 1, 1, 1 << 20} {
			go l.answer(0)
			must.OK(t, l.sendEntry(size))
			time.Sleep(time.Hour)
		}
		if l.link.dialed != 1 {
			t.Errorf("the calls have used %d connections, want 1", l.link.dialed)
		}
	})
}

// TestFrozenFollower checks that the leader's wait doesn't grow with the size of its call.
func TestFrozenFollower(t *testing.T) {
	for name, send := range transfers {
		synctest.Test(t, func(t *testing.T) {
			l := newLinked(t, 100*mbit)
			begin := time.Now()
			err := send(l, 4<<20)
			if took := time.Since(begin); err == nil || took > rpcTimeout+time.Second {
				t.Errorf("%s: got %v after %v, want an error after %v", name, err, took, rpcTimeout)
			}
		})
	}
}

// TestFrozenLeader stops a snapshot after some bytes. The follower must give it up, and never take its rest for a call.
func TestFrozenLeader(t *testing.T) {
	const size = 1 << 20
	for _, sent := range []int{0, size / 2, size - 1} {
		synctest.Test(t, func(t *testing.T) {
			l := newLinked(t, 1000*mbit)
			data, source := io.Pipe()
			result := make(chan error)
			go func() { result <- l.sendSnapshot(size, data) }()
			go source.Write(make([]byte, sent))

			// Raft reads twice: to store the snapshot, and to skip its rest.
			call := <-l.follower.Consumer()
			begin := time.Now()
			for range 2 {
				if _, err := io.Copy(io.Discard, call.Reader); !errors.Is(err, os.ErrDeadlineExceeded) {
					t.Errorf("after %d bytes: got %v, want a timeout", sent, err)
				}
			}
			if took := time.Since(begin).Truncate(time.Second); took != requestIdle {
				t.Errorf("after %d bytes, the follower waits for %v, want %v", sent, took, requestIdle)
			}
			call.Respond(new(raft.InstallSnapshotResponse), nil)

			go func() {
				source.Write(make([]byte, size-sent))
				source.Close()
			}()
			select {
			case <-l.follower.Consumer():
				t.Errorf("after %d bytes, the rest became a call", sent)
			case err := <-result:
				if err == nil {
					t.Errorf("after %d bytes, the leader sees no error", sent)
				}
			}
			data.Close()
		})
	}
}
