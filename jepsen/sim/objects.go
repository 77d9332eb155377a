package sim

import (
	"context"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"chorale/backup"
	"chorale/disk"
	"chorale/internal/wait"
	"chorale/jepsen/history"
	"chorale/message"
	"chorale/node/files"
	"chorale/node/replica"
	"chorale/objects"
	"chorale/objects/cold"
	"chorale/objects/faulty"
	"chorale/raftfsm"
	"chorale/segments"
	tree "chorale/topic"

	"github.com/hashicorp/raft"
)

// withStore gives a third of the plans an object store. Their ranges are small, so that many files move there.
func (p plan) withStore(rng *rand.Rand) plan {
	if p.stored = rng.IntN(3) == 0; p.stored {
		p.compaction.LargeBytes = pick(rng, int64(1<<10), 4<<10)
		if rng.IntN(3) > 0 { // package backup refuses the state of a future version
			p.earliest, p.latest = raftfsm.NewestFeatures(), raftfsm.NewestFeatures()
		}
	}
	return p
}

// useStore configures the object store for one start of a machine. Each start draws a new policy. One machine sometimes starts
// without the store, as during a rolling restart that adds or removes the flag.
func (m *machine) useStore(s *replica.Settings) objects.Store {
	rng := m.c.rng("store of "+m.name, m.starts)
	if !m.c.plan.stored || m.index == 0 && rng.IntN(4) == 0 {
		return nil
	}
	s.LocalHistory = pick(rng, files.LocalHistory{Bytes: 1}, files.LocalHistory{Bytes: 1}, files.LocalHistory{Bytes: 8 << 10}, files.LocalHistory{Age: time.Second}, files.LocalHistory{})
	s.ObjectCacheBytes, s.ListObjectsEvery = pick(rng, int64(4<<10), 1<<20), 5*time.Second
	s.DeleteObjectsAfter = pick(rng, 3*time.Second, 10*time.Second)
	return m.c.store
}

// harmStore makes the object store misbehave from time to time, until ctx ends. It also lets random nodes delete orphans.
func (c *cluster) harmStore(ctx context.Context) {
	rng := c.rng("store", 0)
	pause := func() bool { return wait.Sleep(ctx, time.Duration(rng.Int64N(int64(3*time.Second)))) }
	for c.plan.stored && pause() {
		if p := c.machines[rng.IntN(nodes)].process(); p != nil {
			x, _ := p.replica.Inventory(ctx, true)
			c.sawIf(len(x.Orphans) > 0, "an orphan was deleted from the object store")
		}
		fault := pick(rng, faulty.Faults...)
		c.note("the object store is %s", fault)
		c.store.Set(fault)
		pause()
		c.note("the object store works again")
		c.store.Set(faulty.None)
	}
}

// isStored reports whether the object store has a file. Nodes then decide for themselves whether they keep it.
func (c *cluster) isStored(name string) bool {
	sizes, _ := c.store.List(context.Background(), ".")
	for key := range sizes {
		if strings.Contains(key, name) {
			return true
		}
	}
	return false
}

// lookAtStore records what a node has done with the object store.
func (c *cluster) lookAtStore(s replica.Status) {
	c.sawIf(s.History.ColdBytes > 0 && s.Store.Needed > 0, "a node read files that only the object store had")
	c.sawIf(s.Store.Errors > 0, "a request to the object store failed")
}

// restoreFromStore takes a backup that leaves files in the object store, and restores it. The restored files and the objects must
// have the messages that the cluster has delivered.
func (c *cluster) restoreFromStore(stream []history.Message) {
	if !c.plan.stored || c.plan.latest == nextVersion {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), settleWithin)
	defer cancel()
	source, dir, to := c.machines[nodes-1], disk.NewMem(c.seed), &restored{fs: disk.NewMem(c.seed)}
	var taken backup.Taken
	// The backup fails if a node sends a damaged file, or if compaction retires an object meanwhile.
	err := wait.Retry(ctx, time.Second, func() (err error) {
		p := source.process()
		if p == nil {
			return errNotYet
		}
		_, _, _ = p.replica.Checks(ctx, 0, nil, true)
		if taken, err = (backup.Take{Source: p, To: dir, Store: c.store}).Run(context.Background()); err != nil {
			return err
		}
		_, _, err = backup.Restore{
			From: dir, Open: func(string) (backup.Target, error) { return to, nil },
			OpenStore: func(string) (objects.Store, error) { return c.store, nil },
		}.Run(context.Background())
		return err
	})
	var bodies map[uint64]string
	if err == nil {
		bodies, err = to.read(c.store)
	}
	if err != nil {
		c.found("restore", "%v", err)
		return
	}
	if i := slices.IndexFunc(stream, func(m history.Message) bool {
		return m.Seq <= to.manifest.End() && bodies[m.Seq] != string(m.Body)
	}); i >= 0 {
		c.found("restore", "message %d is %q after a restore, want %q", stream[i].Seq, bodies[stream[i].Seq], stream[i].Body)
	}
	c.sawIf(taken.StoredFiles > 0, "a backup was restored from the object store")
}

// ReadState implements backup.Source. It doesn't use the API, which would add an audit record to the stream.
func (p *process) ReadState(_ context.Context, w io.Writer) (string, error) {
	state, err := p.replica.State()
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
	f, meta, err := p.replica.OpenFile(hash)
	if err != nil {
		return err
	}
	defer f.Close()
	_, err = io.Copy(w, io.NewSectionReader(f, 0, meta.Bytes))
	return err
}

// restored is a backup.Target in memory.
type restored struct {
	fs       disk.FS
	manifest segments.Manifest
}

func (r *restored) Files() disk.FS { return r.fs }
func (r *restored) Dir() string    { return replica.Dir }
func (r *restored) Close() error   { return nil }

func (r *restored) Bootstrap(s *raftfsm.Saved) (raftfsm.ClusterID, error) {
	r.manifest = s.Manifest
	return raftfsm.ClusterID{2}, nil
}

// read returns the bodies of all messages in files, by seq.
func (r *restored) read(store objects.Store) (map[uint64]string, error) {
	client, err := cold.New(store, r.fs, 1<<20)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	table, bodies := tree.NewTable(), map[uint64]string{}
	h, err := segments.Open(segments.Options{FS: r.fs, Dir: replica.Dir, Topics: table, Cold: client})
	if err == nil {
		err = h.Restore(r.manifest, r.manifest.End()+1)
	}
	if err != nil {
		return nil, err
	}
	all, _ := tree.ParseFilters("**")
	reader := h.NewReader(tree.NewSelection(table, all), h.Oldest()-1)
	defer reader.Close()
	for p := (message.Progress{}); err == nil && p.Scanned < h.End(); {
		var records []byte
		records, p, err = reader.Read(nil, 1<<20)
		for record := range message.Records(records) {
			bodies[record.Seq()] = string(record.Body())
		}
	}
	return bodies, err
}
