package node_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/verify"
	. "chorale/node"
	"chorale/node/backup"
	"chorale/node/replica/datadir"
)

// backUp takes a backup of a node.
func backUp(t *testing.T, address, dir string) backup.Taken {
	t.Helper()
	from, err := client.Dial([]string{address}, client.Options{Nodes: client.GivenOnly})
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	cluster := admin.New(from)
	took, err := backup.Take{To: disk.OS(dir), Source: cluster, Version: "test"}.Run(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return took
}

func restoreTo(t *testing.T, from, dir, id string) error {
	t.Helper()
	_, _, err := backup.Restore{
		From: disk.OS(from),
		Open: func(cluster string) (backup.Target, error) { return datadir.BeginRestore(dir, id, cluster) },
	}.Run(t.Context())
	return err
}

// TestRestore creates a cluster from a backup. It must have the same messages, sequence numbers, times and producers,
// but another cluster ID, and another node must be able to join it.
func TestRestore(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	c.SegmentBytes = MinSegmentBytes
	a, _ := boot(t, c)
	old := dial(t, a.API)
	var b message.Builder
	for i := range 200 {
		b.Add(uint64(i+1), message.Entry{Topic: "a/b", Draft: message.Draft{Payload: bytes.Repeat([]byte{byte(i)}, 1000)}})
	}
	batch := b.Encode(nil, message.ProducerID{9})
	if r, err := try(t, old, batch); err != nil || r.Error != nil {
		t.Fatal(r, err)
	}
	last := publish(t, old, "c", "the last one of the backup")
	took := backUp(t, a.API, t.TempDir()+"/b")
	if took.Seq != 201 || took.Producers != 2 {
		t.Fatalf("%+v", took)
	}
	dir := t.TempDir() + "/b"
	backUp(t, a.API, dir)
	publish(t, old, "c", "too late for the backup")

	n := single(t, filepath.Join(t.TempDir(), "data"))
	n.ID, n.BootstrapExpect = "n1", 0
	if err := restoreTo(t, dir, n.Dir, "n1"); err != nil {
		t.Fatal(err)
	}
	fresh, _ := boot(t, n)
	now := dial(t, fresh.API)
	want, got := recoverAll(t, old), recoverAll(t, now)
	if len(got) != 201 || strings.Join(got, "") != strings.Join(want[:201], "") {
		t.Errorf("%d messages came along, want %d", len(got), 201)
	}
	// Retry batches that the old cluster acknowledged.
	r, err := try(t, now, batch)
	if err != nil || r.Error != nil || r.Outcomes[0].Kind != api.Outcome_DUPLICATE || r.Outcomes[0].Seq != 1 {
		t.Errorf("a retry was answered %v, %v", r, err)
	}
	p, err := now.GetProducer(t.Context(), &api.GetProducerRequest{ProducerId: last[:]})
	if err != nil || p.LastNumber != 1 {
		t.Errorf("the last producer: %v, %v", p, err)
	}
	refusesPositions(t, a, fresh, took)

	second := single(t, t.TempDir())
	second.ID = "n2"
	second.BootstrapExpect = 0
	second.Join = []string{fresh.Gossip}
	joined, _ := boot(t, second)
	if got := recoverAll(t, dial(t, joined.API)); len(got) != 201 {
		t.Errorf("the node that joined has %d messages", len(got))
	}
	publish(t, dial(t, joined.API), "c", "new")
	recoverAll(t, now) // waits for the new message, in case n1 no longer leads
	list, err := now.GetStatus(t.Context(), &api.GetStatusRequest{})
	if err != nil || len(list.Members) != 2 || list.LastSeq < 202 {
		t.Errorf("%v, %v", list, err)
	}
}

// refusesPositions checks that the new cluster refuses positions of the old one.
func refusesPositions(t *testing.T, a, fresh Addresses, took backup.Taken) {
	t.Helper()
	c, err := client.Dial([]string{fresh.API}, client.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, seq := range []uint64{100, 202} {
		text := verify.Position{Cluster: took.Cluster, Seq: seq, Filters: []string{"**"}}.String()
		var position client.Position
		if err := position.UnmarshalText([]byte(text)); err != nil {
			t.Fatal(err)
		}
		sub, err := c.Subscribe(t.Context(), client.SubscribeOptions{From: client.Resume(position)})
		if err == nil {
			for _, err = range sub.Messages(t.Context()) {
				break
			}
			sub.Close()
		}
		if !errors.Is(err, client.ErrOtherCluster) {
			t.Errorf("a position of node %s at seq %d: %v", a.ID, seq, err)
		}
	}
}

// TestRestoreRefused checks that a restore never changes a directory with other data, and that no node starts with an
// unfinished restore.
func TestRestoreRefused(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	a, stop := boot(t, c)
	dir := t.TempDir() + "/b"
	publish(t, dial(t, a.API), "a", "x")
	backUp(t, a.API, dir)
	wants(t, restoreTo(t, dir, c.Dir, "solo").Error(), c.Dir, "already belongs to a node")
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	wants(t, restoreTo(t, dir, c.Dir, "solo").Error(), c.Dir, "already belongs to a node", "choose an empty directory")

	other := t.TempDir()
	if err := os.WriteFile(filepath.Join(other, "holiday.jpg"), []byte("JFIF"), 0o600); err != nil {
		t.Fatal(err)
	}
	wants(t, restoreTo(t, dir, other, "n1").Error(), other, "is not empty (it has holiday.jpg)")

	n := single(t, t.TempDir())
	n.ID = "n1"
	r, err := datadir.BeginRestore(n.Dir, "n1", "abab")
	if err != nil {
		t.Fatal(err)
	}
	wants(t, restoreTo(t, dir, n.Dir, "n1").Error(), n.Dir,
		"has an unfinished restore for node \"n1\" from a backup of cluster abab")
	wants(t, refused(t, n), n.Dir, "in use by another process")
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	wants(t, refused(t, n), n.Dir, "a restore into it is unfinished")
	wants(t, restoreTo(t, dir, n.Dir, "n1").Error(), n.Dir, "or empty the directory")
}

// TestRestoreContinues checks that an interrupted restore can be repeated.
func TestRestoreContinues(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	a, _ := boot(t, c)
	dir := t.TempDir() + "/b"
	publish(t, dial(t, a.API), "a", "x")
	took := backUp(t, a.API, dir)

	n := single(t, t.TempDir())
	n.ID, n.BootstrapExpect = "n1", 0
	if err := restoreTo(t, dir, n.Dir, "n1"); err != nil {
		t.Fatal(err)
	}
	// A crash can happen before the identity is written.
	if err := os.Remove(filepath.Join(n.Dir, "identity.json")); err != nil {
		t.Fatal(err)
	}
	begun := fmt.Appendf(nil, `{"node_id":"n1","from_cluster_id":%q}`, took.Cluster)
	if err := os.WriteFile(filepath.Join(n.Dir, "restoring.json"), begun, 0o600); err != nil {
		t.Fatal(err)
	}
	wants(t, refused(t, n), "a restore into it is unfinished")
	if err := restoreTo(t, dir, n.Dir, "n1"); err != nil {
		t.Fatal(err)
	}
	fresh, stop := boot(t, n)
	if got := recoverAll(t, dial(t, fresh.API)); len(got) != 1 || got[0] != "x" {
		t.Errorf("got %q", got)
	}
	// The node must also start with the --bootstrap-expect of its cluster.
	if err := stop(); err != nil {
		t.Fatal(err)
	}
	n.BootstrapExpect = 1
	fresh, _ = boot(t, n)
	publish(t, dial(t, fresh.API), "a", "y")
}
