package segments

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments/format"
	"chorale/segments/scan"
)

// cluster is a set of nodes that apply the same log. Each builds files, loses and repairs them, and restarts
// independently.
type cluster struct {
	*stream // makes the messages; its log is that of the first node
	rng     *rand.Rand
	nodes   []*member
	entries []entry // of the Raft log
	faulty  bool    // files are damaged and nodes restart
	pick    func() (string, int)
}

// entry is one of the Raft log: messages, or an edit if there are none.
type entry struct {
	messages []message.Record
	edit     Edit
}

// member is one node with its readers.
type member struct {
	*stream
	fsys     *disk.Mem
	readers  []*follower
	snapshot snapshot // its newest
}

// snapshot is what Raft keeps of a node.
type snapshot struct {
	entries  int // that it has
	manifest Manifest
	next     uint64 // seq of the first message that is not in the manifest's files
	pending  []Memtable
}

// follower is a reader that is checked as it goes.
type follower struct {
	*Reader
	list  []string
	at    uint64
	limit int
}

func newCluster(t *testing.T, seed uint64, faulty bool) *cluster {
	c := &cluster{rng: rand.New(rand.NewPCG(seed, 3)), faulty: faulty}
	for i := range 2 {
		fsys := disk.NewMem(seed + uint64(i))
		m := &member{stream: newStream(t, fsys.Mount()), fsys: fsys, snapshot: snapshot{next: 1}}
		if i > 0 {
			m.table, m.trims = c.nodes[0].table, c.nodes[0].trims
			m.reopen(t, fsys.Mount())
		}
		m.log.scanner.Window = 1 << c.rng.IntN(18)
		m.log.SetTarget(4000)
		c.nodes = append(c.nodes, m)
		for range 3 {
			m.readers = append(m.readers, &follower{
				list: someFilters[c.rng.IntN(len(someFilters))], limit: 1 + c.rng.IntN(4000),
			})
		}
	}
	c.stream = c.nodes[0].stream
	c.pick = picker(c.rng, 200)
	return c
}

func (c *cluster) some() *member { return c.nodes[c.rng.IntN(len(c.nodes))] }

// publish appends an entry on all nodes.
func (c *cluster) publish(t *testing.T) {
	from := len(c.all)
	c.entry(1+c.rng.IntN(20), c.pick)
	c.entries = append(c.entries, entry{messages: c.all[from:]})
	for _, n := range c.nodes[1:] {
		n.all = c.all
		n.append(c.all[from:])
	}
	for _, n := range c.nodes {
		must.OK(t, n.log.CutIfFull())
	}
}

// apply installs an edit on all nodes; a refusal would be the same on all.
func (c *cluster) apply(t *testing.T, e Edit) {
	t.Helper()
	c.entries = append(c.entries, entry{edit: e})
	for _, n := range c.nodes {
		refused, mismatch := n.log.Install(e)
		must.OK(t, refused)
		must.OK(t, mismatch)
	}
}

func (c *cluster) step(t *testing.T) {
	n := c.some()
	switch k := c.rng.IntN(26); {
	case k >= 25:
		c.keep(n)
	case k >= 24:
		n.upToDate()
	case k >= 22:
		c.dropSome(t)
	case k >= 20:
		c.explain(t, n)
	case k < 6:
		c.publish(t)
	case k < 9:
		_, err := n.log.BuildOne()
		must.OK(t, err)
	case k < 11:
		if p := n.log.Proposals(); len(p) > 0 {
			c.apply(t, Edit{Add: p[:1]})
		}
	case k < 13:
		c.compactSome(t)
	case k < 14:
		if x := c.log.Manifest().Ranges(); len(x) > 4 && c.rng.IntN(3) == 0 {
			var e Edit
			for _, m := range x[0].Files {
				e.Remove = append(e.Remove, m.Hash)
			}
			c.apply(t, e)
		}
	case k < 15:
		c.repair(t, n, c.rng.IntN(2))
	case k < 16 && c.faulty:
		c.damage(t)
	case k < 17 && c.faulty:
		c.restart(t, n)
	case k < 17:
		must.OK(t, n.log.DeleteUnneeded())
	default:
		c.follow(t, n, n.readers[c.rng.IntN(len(n.readers))])
	}
}

// compactSome compacts neighbouring ranges. Any node may build before the edit, after
// it, or not at all.
func (c *cluster) compactSome(t *testing.T) {
	ranges := c.log.Manifest().Ranges()
	if len(ranges) == 0 {
		return
	}
	from := c.rng.IntN(len(ranges))
	ranges = ranges[from:min(len(ranges), from+1+c.rng.IntN(4))]
	cuts := anyCuts(c.rng, 6)
	var edit Edit
	for _, n := range c.nodes {
		if edit.Add != nil && c.rng.IntN(3) == 0 {
			continue
		}
		e, err := c.buildRun(n.log, ranges, cuts)
		if errors.Is(err, ErrNotHere) || errors.Is(err, ErrCorrupt) {
			continue // it will fetch them
		}
		must.OK(t, err)
		if edit.Add != nil && !slices.Equal(e.Add, edit.Add) {
			t.Fatalf("two nodes built %v and %v", e.Add, edit.Add)
		}
		edit = e
	}
	if edit.Add == nil {
		return
	}
	if c.rng.IntN(8) == 0 { // the plan is abandoned
		for _, n := range c.nodes {
			must.OK(t, n.log.DeleteUnneeded())
		}
		return
	}
	c.apply(t, edit) // the others build nothing, and fetch the stores
}

// dropSome drops a store, which nodes may lack or be reading. It never drops the store with the last message
// of a range.
func (c *cluster) dropSome(t *testing.T) {
	files := c.log.Manifest().Files
	for range 3 {
		if len(files) == 0 {
			return
		}
		m := files[c.rng.IntN(len(files))]
		if topics, err := volumes(c.some().log, m); err == nil && m.Tier > 0 && !hasLast(m, topics) {
			c.apply(t, c.drop(m, topics))
			return
		}
	}
}

// repair fetches some missing files from the other nodes.
func (c *cluster) repair(t *testing.T, n *member, atMost int) {
	t.Helper()
	for i, m := range n.log.Missing() {
		if i == atMost {
			return
		}
		for _, o := range c.nodes {
			f, _, err := o.log.OpenFile(m.Hash)
			if err != nil {
				continue
			}
			b := make([]byte, m.Bytes)
			_, err = f.ReadAt(b, 0)
			must.OK(t, err)
			must.OK(t, f.Close())
			if err := importFile(n.log, m, b); err != nil && !errors.Is(err, ErrBadCopy) {
				t.Fatal(err)
			}
		}
	}
}

// damage breaks a file that another node has.
func (c *cluster) damage(t *testing.T) {
	n := c.nodes[1]
	v := n.log.view.Load()
	for i, f := range v.files {
		if o := c.log.view.Load().files[i]; f != nil && o != nil && c.rng.IntN(len(v.files)) == 0 {
			must.OK(t, n.fsys.FlipBit(f.Path, c.rng.Int64N(f.Size*8)))
			return
		}
	}
}

// keep takes a snapshot of a node.
func (c *cluster) keep(m *member) {
	x := snapshot{entries: len(c.entries), manifest: m.log.Manifest(), pending: m.log.Pending()}
	x.next = max(x.manifest.End()+1, m.log.Oldest())
	if len(x.pending) > 0 {
		x.next = x.pending[0].First
	}
	m.snapshot = x
}

// restart is a crash, and a start from the newest snapshot. What has come to the log since
// is replayed, while the builder runs at times.
func (c *cluster) restart(t *testing.T, m *member) {
	for _, r := range m.readers {
		r.stop()
	}
	window, x := m.log.scanner.Window, m.snapshot
	m.fsys.Crash()
	if m == c.nodes[1] && c.rng.IntN(2) == 0 {
		c.spoil(t, m)
	}
	m.beginReplay(t, m.fsys.Mount())
	m.log.scanner.Window = window
	m.log.SetTarget(4000)
	must.OK(t, m.log.Restore(x.manifest, x.next))
	for _, s := range x.pending {
		m.append(m.all[s.First-1 : s.Last])
		if s.Sealed {
			must.OK(t, m.log.Cut())
		}
	}
	for _, e := range c.entries[x.entries:] {
		if c.rng.IntN(4) == 0 {
			_, err := m.log.BuildOne()
			must.OK(t, err)
		}
		if e.messages == nil {
			refused, mismatch := m.log.Install(e.edit)
			must.OK(t, errors.Join(refused, mismatch))
			continue
		}
		m.append(e.messages)
		must.OK(t, m.log.CutIfFull())
	}
	if c.rng.IntN(2) == 0 { // else it learns later that this was all
		m.upToDate()
	}
}

// spoil breaks a file of a node that is down, or puts another's contents there, unless it is
// the last intact copy.
func (c *cluster) spoil(t *testing.T, m *member) {
	entries, err := m.fsys.List("data")
	must.OK(t, err)
	if len(entries) == 0 {
		return
	}
	at := entries[c.rng.IntN(len(entries))]
	for i, x := range c.log.Manifest().Files {
		if f := c.log.view.Load().files[i]; x.Name() == at.Name() && f == nil {
			return
		}
	}
	name := "data/" + at.Name()
	switch c.rng.IntN(4) {
	case 0:
		must.OK(t, m.fsys.FlipBit(name, c.rng.Int64N(at.Size()*8)))
	case 1:
		must.OK(t, m.fsys.Truncate(name, c.rng.Int64N(at.Size())))
	case 2:
		b, err := m.fsys.ReadFile("data/" + entries[c.rng.IntN(len(entries))].Name())
		must.OK(t, err)
		must.OK(t, m.fsys.PutFile(name, b))
	case 3:
		must.OK(t, m.fsys.Mount().Remove(name))
	}
}

// append appends messages from the model to the node.
func (m *member) append(messages []message.Record) {
	for _, r := range messages {
		m.log.Append(r)
	}
	m.log.Publish()
}

func (r *follower) stop() {
	if r.Reader != nil {
		r.Close()
		r.Reader = nil
	}
}

// follow reads once and compares with the model.
func (c *cluster) follow(t *testing.T, n *member, r *follower) error {
	t.Helper()
	f := filters(t, r.list...)
	if r.Reader == nil {
		r.Reader = n.log.NewReader(topic.NewSelection(c.table, f), r.at)
	}
	n.log.scanner.Direct = [...]int{0, 2000, scan.DirectBytes}[r.limit%3]
	out, p, err := r.Read(nil, r.limit)
	got := n.seqs(t, out, p.Count)
	var want []uint64
	for _, m := range c.all[r.at:p.Scanned] {
		if c.left(m) && f.Match(c.table.Name(m.Topic())) {
			want = append(want, m.Seq())
		}
	}
	if !slices.Equal(got, want) {
		t.Fatalf("%v from %d to %d: %v, want %v", r.list, r.at, p.Scanned, got, want)
	}
	r.at = p.Scanned
	switch {
	case errors.Is(err, ErrExpired):
		r.stop()
		r.at = n.log.Oldest() - 1
	case err != nil && !c.faulty && !errors.Is(err, ErrNotHere), err != nil && !errors.Is(err, ErrNotHere) &&
		!errors.Is(err, ErrCorrupt):
		t.Fatal(err)
	case err != nil && !c.faulty && len(n.log.Missing()) == 0:
		t.Fatalf("%v, but nothing is missing", err)
	}
	return err
}

// TestLayersModel runs random operations on a cluster. Readers must get the model's messages in order, and
// all nodes must end with identical files.
func TestLayersModel(t *testing.T) {
	for seed := range uint64(8) {
		c := newCluster(t, seed, seed%2 == 1)
		for range 300 {
			c.step(t)
		}
		c.finish(t, seed)
	}
}

func (c *cluster) finish(t *testing.T, seed uint64) {
	t.Helper()
	for _, n := range c.nodes {
		for _, r := range n.readers {
			for failed := 0; r.at < n.log.End(); {
				if err := c.follow(t, n, r); err != nil {
					if failed++; failed > 100 {
						t.Fatalf("seed %d: %v, and nothing helps", seed, err)
					}
					c.repair(t, n, 1000)
				}
			}
			r.stop()
		}
		if c.faulty {
			c.restart(t, n) // tables are proven at the start, blocks when they are read
		}
		c.scrub(t, n)
	}
	var directories []map[string]string
	for _, n := range c.nodes {
		for _, m := range n.log.Missing() {
			t.Fatalf("seed %d: %s is missing", seed, m.Name())
		}
		c.settled(t, n)
		c.scrub(t, n) // of what was spoilt before its edit came, the blocks were not looked at
		directory := map[string]string{}
		for _, m := range n.log.Manifest().Files {
			directory[m.Name()] = string(readFile(t, n.log, m.Hash))
			must.OK(t, format.Inspect(n.fsys.Mount(), "data/"+m.Name(), io.Discard, false, false))
		}
		entries, err := n.fsys.List("data")
		must.OK(t, err)
		for _, e := range entries {
			if whole, aside := strings.CutSuffix(e.Name(), format.QuarantinedSuffix); aside && n.log.view.Load().hasLike(whole) {
				continue
			}
			if directory[e.Name()] == "" {
				t.Fatalf("seed %d: %s is left", seed, e.Name())
			}
		}
		directories = append(directories, directory)
	}
	if fmt.Sprint(directories[0]) != fmt.Sprint(directories[1]) {
		t.Fatalf("seed %d: the directories differ", seed)
	}
}

// settled finishes all pending work of a node.
func (c *cluster) settled(t *testing.T, n *member) {
	t.Helper()
	n.upToDate()
	must.OK(t, n.log.Cut())
	for {
		more, err := n.log.BuildOne()
		must.OK(t, err)
		if !more {
			break
		}
	}
	if p := n.log.Proposals(); len(p) > 0 {
		for _, o := range c.nodes {
			o.upToDate()
			must.OK(t, o.log.Cut())
			for more := true; more; {
				var err error
				more, err = o.log.BuildOne()
				must.OK(t, err)
			}
		}
		c.apply(t, Edit{Add: p})
	}
	must.OK(t, n.log.DeleteUnneeded())
	_, err := n.log.BuildOne()
	must.OK(t, err)
	if s := n.log.Stats(); s.Orphans+len(n.log.outputs)+s.Superseded+s.Memtables+s.Missing != 0 ||
		s.DurableEnd != uint64(len(c.all)) {
		t.Fatalf("%+v", s)
	}
}

// scrub reads everything until all damage is found and repaired.
func (c *cluster) scrub(t *testing.T, n *member) {
	for tries := 0; ; tries++ {
		c.repair(t, n, 1000)
		_, err := n.read(t, filters(t, "**"), n.log.Oldest()-1, 1<<20)
		for _, f := range n.log.view.Load().all() { // a reader of everything doesn't need the topic indexes
			err = cmp.Or(err, n.log.Verify(f.Meta, anyPace))
		}
		if err == nil {
			return
		}
		if tries > 100 || !errors.Is(err, ErrCorrupt) && !errors.Is(err, ErrNotHere) {
			t.Fatal(err)
		}
	}
}
