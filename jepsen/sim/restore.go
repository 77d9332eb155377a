package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/jepsen/check"
	"chorale/jepsen/sim/power"
	"chorale/membership"
	"chorale/node/backup"
	"chorale/node/replica"
	"chorale/node/replica/datadir"
	"chorale/raftfsm"
	"chorale/segments/objects"
	"chorale/segments/objects/faulty"

	"github.com/hashicorp/raft"
)

// This file takes backups during the faults. At the end of a run, drillRestore restores one into a new cluster of one
// node, and checks the readers and consumers of that cluster against the old log up to the backup.
//
// plan.stored means that the run has an object store. c.revealDamage makes the nodes find and repair damaged files.
// The truth is the model's result for the log.

const (
	// restoredFirstSeq is the first seq that a restored cluster assigns.
	restoredFirstSeq = 1 << 50
	// restoredPublisher is the ID of the publisher that gets that seq.
	restoredPublisher = 300
)

// archive is a directory with a backup.
type archive struct {
	dir   *disk.Mem
	store objects.Store // nil for a full backup
	taken backup.Taken  // the last run that has succeeded
}

// update brings the backup up to date. It fails if the node sends a damaged file, if compaction retires an object
// meanwhile, or if the cluster has a future version.
func (a *archive) update(ctx context.Context, source *machine) error {
	p := source.process()
	if p == nil {
		return errNotYet
	}
	taken, err := backup.Take{Source: p, To: a.dir, ObjectStore: a.store}.Run(ctx)
	if err == nil {
		source.c.sawIf(taken.Kept > 0 && taken.Removed > 0, "a backup was brought up to date")
		a.taken = taken
	}
	return err
}

// takeBackups updates a backup from random nodes until ctx ends. A run that fails must leave the last one usable.
func (c *cluster) takeBackups(ctx context.Context, a *archive) {
	for rng := c.rng("backups", 0); wait.Sleep(ctx, upTo(rng, c.plan.storm*2/3)); {
		err := a.update(ctx, pick(rng, c.machines...))
		c.note("backup at index %d: %v", a.taken.Index, err)
	}
}

// leaveIn returns a new backup that only refers to the files that are in the object store.
func (c *cluster) leaveIn() (*archive, error) {
	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	a := &archive{dir: disk.NewMem(c.seed), store: c.store}
	return a, wait.Retry(ctx, time.Second, func() error {
		c.revealDamage()
		return a.update(ctx, c.machines[nodes-1]) // it always has the store
	})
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

// restore starts a cluster of one node from a backup. It shares the object store, which begins with the given fault.
// With the zero ID, the cluster keeps that of the original.
func (c *cluster) restore(a *archive, site string, id raftfsm.ClusterID, fault faulty.Fault) (*cluster, error) {
	to := c.cluster(site, 1, c.plan)
	to.ledger = c.ledger.Fork(a.taken.Index, restoredFirstSeq)
	to.bucket, to.store = c.bucket, &faulty.Store{Store: c.store.Store}

	m := to.machines[0]
	_, _, err := backup.Restore{
		From: a.dir, Open: func(string) (backup.Target, error) { return emptyDisk{m: m, id: id}, nil },
		OpenObjectStore: func(string) (objects.Store, error) { return to.store, nil },
	}.Run(context.Background())
	if err != nil {
		return nil, err
	}

	to.store.Set(fault)
	m.start()
	to.setDeadline(time.Now().Add(2 * settleWithin))
	return to, nil
}

// emptyDisk implements backup.Target, as package datadir does for a real disk.
type emptyDisk struct {
	m  *machine
	id raftfsm.ClusterID
}

func (d emptyDisk) Files() disk.FS { return d.m.disk }
func (d emptyDisk) Dir() string    { return replica.Dir }
func (d emptyDisk) Close() error   { return nil }

func (d emptyDisk) Bootstrap(s *raftfsm.Saved) (raftfsm.ClusterID, error) {
	id := membership.Identity{Node: d.m.name, Cluster: cmp.Or(d.id, s.Genesis.Cluster), Features: s.Features}
	id.Incarnation = 1
	state, err := s.ForNewCluster(raftfsm.NewCluster{ID: id.Cluster, FirstSeq: restoredFirstSeq}, d.Files(), d.Dir())
	if err != nil {
		return id.Cluster, err
	}

	log, snapshots, err := d.m.openLog(power.NewDrive(d.m.disk.Mount(), d.m.c.seed))
	if err != nil {
		return id.Cluster, err
	}

	address, transport := raft.NewInmemTransport(raft.ServerAddress(d.m.name))
	voter := raft.Configuration{Servers: []raft.Server{{ID: serverID(d.m.name), Address: address}}}
	sink, err := snapshots.Create(raft.SnapshotVersionMax, s.Index, 1, voter, s.Index, transport)
	if err != nil {
		return id.Cluster, err
	}
	return id.Cluster, errors.Join(state.Persist(sink), log.SetUint64([]byte("CurrentTerm"), 1), log.Close(),
		disk.WriteBytes(d.Files(), ".", identityFile, datadir.EncodeIdentity(id)))
}

// drillRestore restores a backup, and lets the clients continue in the new cluster. It uses the backup from the time of
// the faults, or a new one that depends on the object store. The main cluster must lose no object.
func (c *cluster) drillRestore(a *archive, m *mirror) (restored check.Run, err error) {
	rng := c.rng("restore", 0)
	if c.plan.stored && c.plan.latest != nextVersion { // package backup refuses the state of a future version
		if err := c.runCopy(); err != nil {
			return restored, err
		}
		if rng.IntN(3) > 0 {
			if a, err = c.leaveIn(); err != nil {
				return restored, err
			}
		}
	}
	if a.taken.Index == 0 {
		return restored, nil
	}

	to, err := c.restore(a, "restored", raftfsm.ClusterID{0xff}, pick(rng, faulty.Faults...))
	if err != nil {
		return restored, err
	}
	to.rec.Inherit(c.rec.History(), a.taken.Seq)
	to.resume(a.taken.Seq, m)
	to.machines[0].stop()

	if truth, ok := to.truth(); ok {
		restored = check.Run{History: to.rec.History(), Stream: truth.Stream}
		to.noteStream(truth.Stream)
		to.report(check.Chain(truth.Stream), check.Readers(restored.History, truth.Stream))
	}
	c.sawIf(a.taken.LeftOutFiles > 0, "a backup was restored from the object store")
	c.sawIf(a.store == nil, "a backup from the time of the faults was restored")

	if p := c.machines[nodes-1].process(); p != nil && c.plan.stored {
		if x, err := p.replica.Offloader().Inventory(context.Background(), false); len(x.Lost) > 0 || err != nil {
			return restored, fmt.Errorf("the old cluster has lost the objects %v: %v", x.Lost, err)
		}
	}
	return restored, nil
}

// resume uses a restored cluster whose backup has ended at a seq. It must store messages although the object store has
// a fault. It must serve all kinds of readers, also after it has copied the objects of the old cluster.
func (c *cluster) resume(end uint64, m *mirror) {
	c.publishOnEachNode(restoredPublisher)
	c.store.Set(faulty.None)
	c.endRetention()

	ctx, cancel := context.WithTimeout(context.Background(), 2*settleWithin)
	defer cancel()
	m.refuses(ctx, c)

	t := c.pastReader()
	defer t.client.Close()
	if _, err := admin.New(t.client).Delete(ctx, pick(t.rng, deletedFilters...)); err != nil {
		c.found("restore", "delete: %v", err)
	}
	for range 4 {
		t.look(ctx, end)
	}

	s := c.subscriber(1, []string{"**"})
	defer s.client.Close()
	s.from = client.AfterSeq(0)
	s.finish()

	cancel() // the consumer gets no faults
	consumers := c.startConsumers(ctx, 1)
	consumers.await()
	consumers.end()

	if c.plan.stored {
		c.setDeadline(time.Now().Add(2 * settleWithin))
		c.insist("the copying of the old cluster's objects", ownObjects)
		c.readAll(firstFinalReader)
	}
}

// ownObjects fails while a restored cluster needs objects of the old one. Then it deletes what it considers unused.
func ownObjects(ctx context.Context, e *replica.Replica) error {
	if s := e.Status().Objects; s.BorrowedBytes > 0 {
		return fmt.Errorf("%w: %q", errNotYet, s.Problems)
	}
	time.Sleep(operatorWait / 2)
	_, err := e.Offloader().Inventory(ctx, true)
	return err
}
