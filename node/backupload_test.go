package node_test

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	. "chorale/node"
	"chorale/node/backup"
)

// TestBackupUnderLoad takes backups while clients publish and a node stops. Each backup must be a prefix of
// the stream and only copy new data.
func TestBackupUnderLoad(t *testing.T) {
	t.Parallel()
	var addresses []string
	var clients []api.StreamClient
	var stopLast func() error
	var gossip string
	for i := range 3 {
		c := single(t, t.TempDir())
		c.ID, c.SegmentBytes = fmt.Sprintf("n%d", i+1), MinSegmentBytes
		c.ElectionTimeout = 2 * time.Second // elections must be rare, because they excuse a failed backup
		if i > 0 {
			c.BootstrapExpect, c.Join = 0, []string{gossip}
		}
		a, stop := boot(t, c)
		if i == 0 {
			gossip = a.Gossip
		}
		addresses, clients, stopLast = append(addresses, a.API), append(clients, dial(t, a.API)), stop
	}
	from, err := client.Dial(addresses, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()

	// On a busy machine, the leader can lose its lease, and a backup can fail until there is a new one.
	currentTerm := func() uint64 {
		publish(t, clients[0], "probe", "x") // waits for a leader
		return must.Get(admin.New(from).Status(t.Context(), addresses[0])).RaftTerm
	}
	term := currentTerm() // after the last backup that succeeded

	var publishing sync.WaitGroup
	// Each backup lets the publisher send a limited number of batches. Otherwise, on a busy machine, each backup could
	// have more to copy than the one before.
	stop, allowed := make(chan struct{}), make(chan struct{}, 50)
	publishing.Go(func() {
		for i := 0; ; i++ {
			select {
			case <-stop:
				return
			case <-allowed:
			}
			var b message.Builder
			for j := range 40 {
				b.Add(0, message.Entry{
					Topic: fmt.Sprintf("p%d/x", j%7), Draft: message.Draft{Payload: bytes.Repeat([]byte{byte(i), byte(j)}, 500)},
				})
			}
			_, _ = try(t, clients[i%2], b.Encode(nil, message.ProducerID{})) // no majority for a moment, perhaps
		}
	})
	dir := filepath.Join(t.TempDir(), "b")
	take := func() backup.Taken {
		for len(allowed) < cap(allowed) {
			allowed <- struct{}{}
		}
		for deadline := time.Now().Add(patience); ; {
			took, err := backup.Take{To: disk.OS(dir), Source: admin.New(from)}.Run(t.Context())
			if err == nil {
				term = currentTerm()
				return took
			}
			duringElection := errors.Is(err, client.ErrUnavailable) && currentTerm() > term
			if !duringElection || time.Now().After(deadline) {
				t.Fatal(err)
			}
			t.Logf("trying again after an election: %v", err)
		}
	}
	last, kept := take(), 0
	for round := 0; round < 6 || last.Seq < 4000; round++ {
		took := take()
		if took.Seq < last.Seq || took.Bad > 0 || took.Copied+took.Kept < took.Files {
			t.Fatalf("a backup of seq %d after one of %d: %+v", took.Seq, last.Seq, took)
		}
		if kept += took.Kept; round == 2 {
			if err := stopLast(); err != nil {
				t.Fatal(err)
			}
		}
		last = took
	}
	if kept == 0 {
		t.Error("every backup copied all files")
	}
	close(stop)
	publishing.Wait()
	t.Logf("seq %d in %d files", last.Seq, last.Files)

	n := single(t, filepath.Join(t.TempDir(), "data"))
	n.ID, n.BootstrapExpect = "r", 0
	if err := restoreTo(t, dir, n.Dir, "r"); err != nil {
		t.Fatal(err)
	}
	a, _ := boot(t, n)
	want, got := recoverAll(t, clients[0]), recoverAll(t, dial(t, a.API))
	if uint64(len(got)) != last.Seq || len(got) > len(want) {
		t.Fatalf("%d messages were restored of a backup of %d; the cluster has %d", len(got), last.Seq, len(want))
	}
	for i := range got {
		if got[i] != want[i] {
			t.Fatalf("message %d is another one", i+1)
		}
	}
}
