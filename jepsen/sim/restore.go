package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/wait"
	"chorale/jepsen/history"
	"chorale/node/backup"
	"chorale/node/peers"
	"chorale/node/recovery/subscription"
	"chorale/node/repair"
	"chorale/node/replica"
	"chorale/raftfsm"
	"chorale/segments/objects"
	"chorale/segments/objects/faulty"

	"github.com/hashicorp/raft"
)

// restoreFromStore takes a backup and restores it to a new cluster of one node. The backup only refers to the
// files that are in the object store, without copying them. The new cluster must deliver the stream, and the
// old cluster must lose no object.
func (c *cluster) restoreFromStore(stream []history.Message) {
	if !c.plan.stored || c.plan.latest == nextVersion {
		return
	}
	source := c.machines[nodes-1] // it always has the store
	if err := c.runCopy(source); err != nil {
		c.found("copy", "%v", err)
	}
	to, taken, err := c.restore(source, raftfsm.ClusterID{2})
	if err == nil {
		store := &faulty.Store{Store: c.store.Store}
		store.Set(pick(c.rng("restore", 0), faulty.Faults...))
		err = to.run(store, func(ctx context.Context, node *replica.Replica) error {
			return checkRestored(ctx, node, store, stream)
		})
	}
	if err != nil {
		c.found("restore", "%v", err)
	}
	if p := source.process(); p != nil {
		if x, err := p.replica.Keeper().Inventory(context.Background(), false); len(x.Lost) > 0 || err != nil {
			c.found("restore", "the old cluster has lost the objects %v: %v", x.Lost, err)
		}
	}
	c.sawIf(taken.LeftOutFiles > 0, "a backup was restored from the object store")
}

// restore restores a backup of a node as a cluster with the given ID. With the zero ID, the cluster keeps its own.
func (c *cluster) restore(source *machine, id raftfsm.ClusterID) (to *restored, taken backup.Taken, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	// The backup fails if a node sends a damaged file, or if compaction retires an object meanwhile.
	err = wait.Retry(ctx, time.Second, func() (err error) {
		p, dir := source.process(), disk.NewMem(c.seed)
		if p == nil {
			return errNotYet
		}
		_, _, _ = p.replica.Keeper().Checks(ctx, 0, nil, true)
		if taken, err = (backup.Take{Source: p, To: dir, ObjectStore: c.store}).Run(context.Background()); err != nil {
			return err
		}
		to = &restored{c: c, fs: disk.NewMem(c.seed), log: raft.NewInmemStore(), snapshots: raft.NewInmemSnapshotStore()}
		to.id = id
		_, to.transport = raft.NewInmemTransport(restoredID)
		_, _, err = backup.Restore{
			From: dir, Open: func(string) (backup.Target, error) { return to, nil },
			OpenObjectStore: func(string) (objects.Store, error) { return c.store, nil },
		}.Run(context.Background())
		return err
	})
	return to, taken, err
}

// ReadState implements backup.Source. It doesn't use the API, which would add an audit record to the stream.
func (p *process) ReadState(ctx context.Context, w io.Writer) (*api.ReadStateResponse, error) {
	state, err := p.replica.Snapshot(ctx)
	if err != nil {
		return nil, err
	}
	defer state.Release()
	return &api.ReadStateResponse{NodeId: p.m.name}, state.Persist(&stateSink{w: w})
}

type stateSink struct {
	raft.DiscardSnapshotSink
	w io.Writer
}

func (s *stateSink) Write(b []byte) (int, error) { return s.w.Write(b) }

// ReadFile implements backup.Source.
func (p *process) ReadFile(_ context.Context, hash [32]byte, w io.Writer) error {
	f, meta, err := p.replica.Catalog().OpenFile(hash)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.Copy(w, io.NewSectionReader(f, 0, meta.Bytes))
	return err
}

// restored is the only node of a restored cluster. It implements backup.Target.
type restored struct {
	c         *cluster
	id        raftfsm.ClusterID
	fs        disk.FS
	log       *raft.InmemStore
	snapshots *raft.InmemSnapshotStore
	transport *raft.InmemTransport
}

const restoredID = "restored"

func (r *restored) Files() disk.FS { return r.fs }
func (r *restored) Dir() string    { return replica.Dir }
func (r *restored) Close() error   { return nil }

func (r *restored) Bootstrap(s *raftfsm.Saved) (raftfsm.ClusterID, error) {
	id := cmp.Or(r.id, s.Genesis.Cluster)
	voter := raft.Configuration{Servers: []raft.Server{{ID: restoredID, Address: restoredID}}}
	sink, err := r.snapshots.Create(raft.SnapshotVersionMax, s.Index, 1, voter, s.Index, r.transport)
	if err != nil {
		return id, err
	}
	state, err := s.ForNewCluster(raftfsm.NewCluster{ID: id, FirstSeq: 1 << 50}, r.Files(), r.Dir())
	if err != nil {
		return id, err
	}
	return id, errors.Join(state.Persist(sink), r.log.SetUint64([]byte("CurrentTerm"), 1))
}

// alone is the peers.Directory of a node without peers.
type alone struct{ peers.Directory }

func (alone) Others() []raft.ServerID { return nil }

// run starts the node, calls check, and then stops the node.
func (r *restored) run(store objects.Store, check func(context.Context, *replica.Replica) error) error {
	s := r.c.plan.settings(restoredID)
	s.LocalHistory = repair.LocalHistory{Bytes: 1}
	s.DeleteObjectsAfter = time.Millisecond
	s.ListObjectsEvery = 5 * time.Second
	others := peers.New(alone{})
	defer others.Close()
	node, err := replica.Open(s, replica.Environment{
		Files:     r.fs,
		Logs:      r.log,
		Stable:    r.log,
		Snapshots: r.snapshots,
		Transport: r.transport,
		Peers:     others,
		Objects:   store,
		Location:  disk.Location{Site: "elsewhere"},
		Log:       r.c.logger(restoredID),
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*settleWithin)
	ended := make(chan error, 1)
	go func() { ended <- node.Run(ctx) }()
	err = check(ctx, node)
	cancel()
	return errors.Join(err, <-ended)
}

// checkRestored checks that the node stores a message although the object store has a fault. It then ends
// the fault. The node must deliver the stream and the new message, both before and after it has copied the
// objects of the old cluster.
func checkRestored(ctx context.Context, node *replica.Replica, store *faulty.Store, stream []history.Message) error {
	if !wait.Until(ctx, operatorPause, func() bool { return node.Readiness().Ready() }) {
		return fmt.Errorf("the new cluster isn't ready: %s", node.Readiness().Text)
	}
	var b message.Builder
	b.Add(0, message.Entry{Topic: restoredID})
	answer := make(chan error, 1)
	node.Submit(ctx, replica.Root, b.Encode(nil, message.ProducerID{}), func(_ []raftfsm.Outcome, err error) {
		answer <- err
	})
	if err := <-answer; err != nil {
		return fmt.Errorf("publish to the new cluster: %w", err)
	}
	store.Set(faulty.None)
	if err := delivers(ctx, node, stream); err != nil {
		return err
	}
	if !wait.Until(ctx, operatorPause, func() bool { return node.Status().Objects.BorrowedBytes == 0 }) {
		return fmt.Errorf("the new cluster hasn't copied its objects: %q", node.Status().Objects.Problems)
	}
	time.Sleep(3 * time.Second) // give the node time to delete objects that it considers unused
	if _, err := node.Keeper().Inventory(ctx, true); err != nil {
		return err
	}
	return delivers(ctx, node, stream)
}

// delivers returns an error unless the node has the stream, followed by one new message.
func delivers(ctx context.Context, node *replica.Replica, stream []history.Message) error {
	var records []byte
	err := wait.Retry(ctx, operatorPause, func() error { // reads fail until the node notices that the store works
		s, err := node.Stream().Subscribe(ctx, subscription.Request{Filters: []string{"**"}, UntilTip: true})
		if err != nil {
			return err
		}
		defer s.Close()
		for records = nil; err == nil; {
			records, _, err = s.Next(ctx, records, 1<<20)
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("read from the new cluster: %w", err)
	}
	copies := map[uint64]bool{} // the new cluster may have deleted some
	for _, m := range stream {
		copies[m.Seq] = m.IsRetainedCopy()
	}
	stream = slices.DeleteFunc(slices.Clone(stream), history.Message.IsRetainedCopy)
	n := 0
	for r := range message.Records(records) {
		if copies[r.Seq()] {
			continue
		}
		if n < len(stream) && (r.Seq() != stream[n].Seq || string(r.Body()) != string(stream[n].Body)) {
			return fmt.Errorf("the new cluster delivers message %d with %q, want %v", r.Seq(), r.Body(), stream[n])
		}
		n++
	}
	if n != len(stream)+1 {
		return fmt.Errorf("the new cluster delivers %d messages, want %d", n, len(stream)+1)
	}
	return nil
}
