package consensus

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/message"
	"chorale/node/status/failure"
	"chorale/raftfsm"

	"github.com/hashicorp/raft"
)

// TestStuckTransfer checks that a node stops if a transfer of leadership makes it refuse everything for too long.
func TestStuckTransfer(t *testing.T) {
	refused := fmt.Errorf("%w: %w", failure.ErrUnavailable, raft.ErrLeadershipTransferInProgress)

	for _, c := range []struct {
		what  string
		every time.Duration
		nth   func(i int) error
		stuck bool
	}{
		{"all are refused", time.Second, func(int) error { return refused }, true},
		{"one in ten is not", time.Second, func(i int) error {
			if i%10 == 0 {
				return nil
			}
			return refused
		}, false},
		{"one an hour", time.Hour, func(int) error { return refused }, false},
		{"for another reason", time.Second, func(int) error { return raft.ErrNotLeader }, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var why error
			k := newCommitter(func() raftfsm.Clock { return raftfsm.Clock{} }, func(err error) { why = err }, func(position) {})
			for i := range 50 {
				k.checkTransfer(c.nth(i))
				time.Sleep(c.every)
			}

			if stuck := errors.Is(why, ErrTransferStuck); stuck != c.stuck {
				t.Errorf("%s: stuck %v: %v", c.what, stuck, why)
			}
		})
	}
}

// TestSlowTransferIsNotStuck lets several attempts in a row fail, each after the longest election timeout.
func TestSlowTransferIsNotStuck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newCommitter(nil, func(err error) { t.Fatal(err) }, nil)
		k.election = 2 * time.Second
		for start := time.Now(); time.Since(start) < 8*k.election; time.Sleep(time.Second) {
			k.checkTransfer(raft.ErrLeadershipTransferInProgress)
		}
	})
}

// TestEntries checks that barriers cost no entries of their own while batches wait.
func TestEntries(t *testing.T) {
	batch := proposal{batch: []byte("b")}
	command := proposal{command: []byte("c")}
	barrier := proposal{}
	for _, c := range []struct {
		queue []proposal
		want  int
	}{
		{nil, 0}, {[]proposal{barrier, barrier, barrier}, 3}, {[]proposal{barrier, batch, barrier}, 3},
		{[]proposal{barrier, command}, 1},
		{[]proposal{batch, batch, barrier, command}, 3}, {[]proposal{command, command}, 1}, {[]proposal{batch, command}, 1},
	} {
		if got := entryLen(c.queue); got != c.want {
			t.Errorf("%v: %d proposals, want %d", c.queue, got, c.want)
		}
	}
}

// TestNextEntry checks when the committer starts an entry while another one is pending.
func TestNextEntry(t *testing.T) {
	withMessages := func(n int) proposal {
		var b message.Builder
		for range n {
			b.Add(0, message.Entry{Topic: "a"})
		}
		return proposal{batch: b.Encode(nil, message.ProducerID{})}
	}
	small, half := withMessages(1), proposal{batch: make([]byte, entryBytes/2)}

	for _, c := range []struct {
		what    string
		pending int // messages
		queue   []proposal
		waits   bool
		want    int
	}{
		{"low load", 1, []proposal{small}, false, 1},
		{"small batches", 2, []proposal{small, small, small}, true, 3},
		{"a full entry", 2, []proposal{half, half, small}, false, 2},
		{"a batch before a command", 2, []proposal{small, {command: []byte("c")}}, false, 1},
	} {
		synctest.Test(t, func(t *testing.T) {
			k := newCommitter(nil, nil, nil)
			k.put(withMessages(c.pending)) // the pending entry
			k.take()

			// The committer asks for the next entry while the proposals arrive.
			taken := make(chan int, 1)
			go func() {
				ps, _ := k.take()
				taken <- len(ps)
			}()
			for _, p := range c.queue {
				k.put(p)
				synctest.Wait()
			}
			if waits := len(taken) == 0; waits != c.waits {
				t.Errorf("%s: waits for the pending entry: %v, want %v", c.what, waits, c.waits)
			}

			k.finish(1, nil)
			if got := <-taken; got != c.want {
				t.Errorf("%s: the entry has %d proposals, want %d", c.what, got, c.want)
			}
		})
	}
}

// TestMalformedEntryIsNotProposed checks that an entry that would stop all nodes never reaches Raft, which is nil here.
func TestMalformedEntryIsNotProposed(t *testing.T) {
	var b message.Builder
	b.Add(0, message.Entry{Topic: "a"})
	changed := b.Encode(nil, message.ProducerID{})
	changed[len(changed)-1]++
	k := newCommitter(func() raftfsm.Clock { return raftfsm.Clock{} }, nil, nil)
	for _, p := range []proposal{{batch: changed}, {command: append(raftfsm.Encode(raftfsm.CancelJob{}), '1')}} {
		if _, err := k.await(k.apply([]proposal{p})); !errors.Is(err, failure.ErrUnavailable) ||
			!errors.Is(err, raftfsm.ErrCorrupt) {
			t.Errorf("%q%q: got %v, want a refusal", p.batch, p.command, err)
		}
	}
}

// TestLoadDependsOnTheDisk forms an entry 20 ms after the previous one.
func TestLoadDependsOnTheDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCommitter(nil, nil, nil)
		time.Sleep(20 * time.Millisecond)
		for _, x := range []struct {
			messages int
			write    time.Duration
			crowded  bool
		}{
			{5, time.Millisecond, false}, {5, 10 * time.Millisecond, true}, {50, 0, true}, {1, time.Second, false},
		} {
			c.writeTime.Store(int64(x.write))
			if got := c.isCrowded(x.messages); got != x.crowded {
				t.Errorf("%+v: got %v", x, got)
			}
		}
	})
}
