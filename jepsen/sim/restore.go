package sim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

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
	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	source := c.machines[nodes-1] // it always has the store
	var to *restored
	var taken backup.Taken
	// The backup fails if a node sends a damaged file, or if compaction retires an object meanwhile.
	err := wait.Retry(ctx, time.Second, func() (err error) {
		p, dir := source.process(), disk.NewMem(c.seed)
		if p == nil {
			return errNotYet
		}
		_, _, _ = p.replica.Keeper().Checks(ctx, 0, nil, true)
		if taken, err = (backup.Take{Source: p, To: dir, ObjectStore: c.store}).Run(context.Background()); err != nil {
			return err
		}
		to = &restored{c: c, fs: disk.NewMem(c.seed), log: raft.NewInmemStore(), snapshots: raft.NewInmemSnapshotStore()}
		_, to.transport = raft.NewInmemTransport(restoredID)
		_, _, err = backup.Restore{
			From: dir, Open: func(string) (backup.Target, error) { return to, nil },
			OpenObjectStore: func(string) (objects.Store, error) { return c.store, nil },
		}.Run(context.Background())
		return err
	})
	if err == nil {
		c.store.Set(faulty.Unreachable) // otherwise the old cluster might delete an object before the new one has copied it
		err = to.run(stream)
		c.store.Set(faulty.None)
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

// ReadState implements backup.Source. It doesn't use the API, which would add an audit record to the stream.
func (p *process) ReadState(ctx context.Context, w io.Writer) (string, error) {
	state, err := p.replica.Snapshot(ctx)
	if err != nil {
		return "", err
	}
	defer state.Release()
	return p.m.name, state.Persist(&stateSink{w: w})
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
	id := raftfsm.ClusterID{2}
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

// run starts the node while the object store has a fault. It calls checkRestored and then stops the node.
func (r *restored) run(stream []history.Message) error {
	store := &faulty.Store{Store: r.c.store.Store}
	s := r.c.plan.settings(restoredID)
	store.Set(pick(r.c.rng("restore", 0), faulty.Faults...))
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
		Log:       r.c.logger(restoredID),
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*settleWithin)
	ended := make(chan error, 1)
	go func() { ended <- node.Run(ctx) }()
	err = checkRestored(ctx, node, store, stream)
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
