package recovery_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/recovery"
	"chorale/segments"
	"chorale/segments/files"
	"chorale/tip"

	"pgregory.net/rapid"
)

// world is one node's stream and, beside it, the naive model: a slice of messages
// and a filter function.
type world struct {
	owner   segments.Owner
	t       rapid.TB
	fsys    *disk.Mem
	table   *topic.Table
	history *segments.History
	tip     *tip.Tip
	ring    int64
	target  int64

	all         []message.Record // the model: seq i+1 at i
	first, last map[uint32]uint64
	time        int64
	copies      map[segments.Hash][]byte // what a peer would send
	risen       []retention.TrimPoint    // trimPoints, as they came
	trimPoints  *retention.TrimPoints
	// filters are those of trimPoints, parsed.
	filters map[string]*topic.Filters
}

func newWorld(t rapid.TB, ring, target int64) *world {
	w := &world{
		t: t, fsys: disk.NewMem(1), table: topic.NewTable(), tip: tip.New(ring), ring: ring, target: target,
		first: make(map[uint32]uint64), last: make(map[uint32]uint64), copies: make(map[segments.Hash][]byte),
		filters: make(map[string]*topic.Filters),
	}
	w.history = w.open()
	w.history.SetTarget(target)
	return w
}

func (w *world) open() *segments.History {
	l, err := segments.Open(segments.Options{
		FS: w.fsys.Mount(), Dir: "data", Topics: w.table, MaxSealed: 3, Go: func(f func()) { go f() },
		DirectBytes: int(w.target / 4),
	})
	must.OK(w.t, err)
	return l
}

func (w *world) source() recovery.Source {
	return recovery.Source{
		Owner: w.owner, History: w.history, Tip: w.tip, Topics: w.table, Lifetimes: w.lifetimes,
		TrimPoints: func() *retention.TrimPoints { return w.trimPoints },
	}
}

// publish applies one entry: segment first, tip last.
func (w *world) publish(names []string, payload func() int) {
	w.time += int64(len(names) % 3)
	for _, name := range names {
		seq := uint64(len(w.all) + 1)
		id, _ := w.table.InternAt([]byte(name), seq)
		r := message.NewRecord(message.Draft{Payload: make([]byte, payload())}, id, seq, w.last[id], w.time)
		w.first[id], w.last[id] = cmp.Or(w.first[id], seq), seq
		w.all = append(w.all, r)
		w.append(r)
	}
	w.history.Publish()
	w.tip.Publish()
	must.OK(w.t, w.history.CutIfFull())
}

func (w *world) append(r message.Record) {
	p := w.table.Partition(r.Topic())
	w.history.Append(r)
	w.tip.Append(p, r, w.table.View().Reserved(r.Topic()))
}

func (w *world) build() {
	_, err := w.history.BuildOne()
	must.OK(w.t, err)
}

// install commits what is proposed.
func (w *world) install() {
	for _, m := range w.history.Proposals() {
		refused, mismatch := w.history.Install(segments.Edit{Add: []segments.FileMeta{m}})
		must.OK(w.t, errors.Join(refused, mismatch))
		b, err := w.fsys.ReadFile("data/" + m.Name())
		must.OK(w.t, err)
		w.copies[m.Hash] = b
	}
}

// restore applies a snapshot of the state to l, which may be the log itself.
func (w *world) restore(l *segments.History) {
	manifest, pending := w.history.Manifest(), w.history.Pending()
	next := uint64(len(w.all) + 1)
	if len(pending) > 0 {
		next = pending[0].First
	}
	w.history = l
	must.OK(w.t, l.Restore(manifest, next))
	l.SetTarget(w.target)
	w.tip.Reset(next)
	for _, s := range pending {
		for _, b := range s.Chunks {
			for len(b) > 0 {
				r, rest, err := message.Split(b)
				must.OK(w.t, err)
				w.append(r)
				b = rest
			}
		}
		if s.Sealed {
			must.OK(w.t, l.Cut())
		}
	}
	l.Publish()
	w.tip.Publish()
}

// repair fetches what is missing.
func (w *world) repair() {
	for _, m := range w.history.Missing() {
		s, err := files.OpenDownloads(w.fsys, "downloads")
		must.OK(w.t, err)
		p, err := s.Resume(m)
		must.OK(w.t, err)
		_, err = p.Write(w.copies[m.Hash])
		must.OK(w.t, err)
		must.OK(w.t, w.history.Import(p))
	}
}

// subscriber is a cursor and what is known of it.
type subscriber struct {
	*recovery.Cursor
	filters *topic.Filters
	pos     uint64
	told    []retention.TrimPoint
	latest  uint64 // see Cursor.OnlyLatest
	stalls  int    // successful reads that didn't advance pos
	shares  bool   // see Cursor.Share
	// lost has the results of LostValues, by topic.
	lost map[uint32]uint64
}

func (w *world) subscribe(f *topic.Filters, after uint64) *subscriber {
	return &subscriber{Cursor: recovery.NewCursor(w.source(), f, after), filters: f, pos: after, lost: map[uint32]uint64{}}
}

// next reads once and compares with the model: what is delivered is exactly what
// is wanted of (position before, position after].
func (w *world) next(ctx context.Context, s *subscriber, limit int) error {
	b, p, err := s.Next(ctx, nil, limit)

	// The cursor must advance, and stay within the limit.
	if p.Scanned < s.pos || p.Scanned > uint64(len(w.all)) || p.Scanned != s.Position() {
		w.t.Fatalf("scanned %d, cursor at %d, it was at %d of %d", p.Scanned, s.Position(), s.pos, len(w.all))
	}
	if err == nil && p.Scanned == s.pos && !s.shares {
		// The search for values takes one read to start, one to search, and one to report the lost ones.
		s.stalls++
		if s.pos >= s.latest || s.stalls > 3 {
			w.t.Fatalf("no news and no progress at %d", s.pos)
		}
	}
	if p.Count > 1 && len(b) > limit {
		w.t.Fatalf("%d bytes in %d messages, the limit is %d", len(b), p.Count, limit)
	}

	// Each wanted message must be delivered, or the cursor must have reported its removal.
	count := 0
	s.told = append(s.told, s.NewTrimPoints()...)
	w.noteLost(s)
	for _, want := range w.all[s.pos:p.Scanned] {
		if !s.filters.Match(w.table.Name(want.Topic())) || w.replaced(want, s.latest) {
			continue
		}
		if w.gone(w.risen, want) {
			if !w.gone(s.told, want) {
				w.t.Fatalf("after %d: %d of %q has gone, and the trimPoints told are %v",
					s.pos, want.Seq(), w.table.Name(want.Topic()), s.told)
			}
			if want.Seq() <= s.latest && s.lost[want.Topic()] < want.Seq() {
				w.t.Fatalf("the value %d of topic %d is deleted, but the lost ones are %v", want.Seq(), want.Topic(), s.lost)
			}
			continue
		}

		r, rest, splitErr := message.Split(b)
		if splitErr != nil || !bytes.Equal(r, want) {
			w.t.Fatalf("after %d: want seq %d of %q, have %v", s.pos, want.Seq(), w.table.Name(want.Topic()), r)
		}
		b = rest
		count++
	}

	// Nothing else may be delivered.
	if len(b) > 0 || count != p.Count {
		w.t.Fatalf("after %d: %d messages wanted, %d counted, %d bytes are over", s.pos, count, p.Count, len(b))
	}
	s.pos = p.Scanned
	return err
}

// gone reports whether the trim points delete a message, using only filter matching.
func (w *world) gone(trimPoints []retention.TrimPoint, r message.Record) bool {
	for _, f := range trimPoints {
		if r.Seq() < f.Seq && (f.Filter == retention.WholeStream || w.parsed(f.Filter).Match(w.table.Name(r.Topic()))) {
			return true
		}
	}
	return false
}

// parsed returns a parsed filter, cached because many messages are matched against it.
func (w *world) parsed(filter string) *topic.Filters {
	f := w.filters[filter]
	if f == nil {
		var err error
		f, err = topic.ParseFilters(filter)
		must.OK(w.t, err)
		w.filters[filter] = f
	}
	return f
}

// rise lets a trim point rise.
func (w *world) rise(filter string, seq uint64) {
	f := retention.TrimPoint{Filter: filter, Seq: seq}
	w.risen = append(w.risen, f)
	w.trimPoints = w.trimPoints.With(f)
}

// drawFilters returns random filters. Some are limited to a slot.
func drawFilters(rt *rapid.T) *topic.Filters {
	f, err := topic.ParseFilters(someFilters.Draw(rt, "filters")...)
	must.OK(rt, err)
	count := rapid.SampledFrom([]int{1, 1, 2, 3}).Draw(rt, "slots")
	return f.InSlot(topic.Slot{
		Number: rapid.IntRange(0, count-1).Draw(rt, "slot"), Count: count, KeyLevels: rapid.IntRange(0, 3).Draw(rt, "key"),
	})
}

// names is a small tree in which every kind of filter finds something.
var names = rapid.Custom(func(t *rapid.T) string {
	a, b := rapid.IntRange(0, 3).Draw(t, "a"), rapid.IntRange(0, 5).Draw(t, "b")
	return rapid.SampledFrom([]string{
		"a", fmt.Sprintf("a-%d", b), fmt.Sprintf("a/%d", b), fmt.Sprintf("a/b%d/c%d", a, b), fmt.Sprintf("x%d/y/z%d", a, b),
		fmt.Sprintf("_audit/y/z%d", b),
	}).Draw(t, "name")
})

var someFilters = rapid.SliceOfN(rapid.SampledFrom([]string{
	"**", "a", "a/**", "a/1", "a/b1/**", "a/*/c2", "*", "*/y/**", "x0/y/z0", "x1/**", "*/*/z3", "nothing/here/**",
	"_audit/*/z1",
}), 1, 3)

// TestCursorAgainstModel checks the main guarantee: a cursor delivers exactly the matching messages up to its
// position, whatever else happens. Run more with -rapid.checks=100000.
func TestCursorAgainstModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		defer recovery.SetBuckets(rapid.SampledFrom([]uint64{1, 7, 64, 16 << 10}).Draw(rt, "buckets"))()
		defer recovery.SetLastSlack(recovery.SetLastSlack(rapid.Uint64Max(20).Draw(rt, "slack")))
		defer recovery.SetMinEmptyRange(recovery.SetMinEmptyRange(rapid.Uint64Range(1, 50).Draw(rt, "empty range")))
		runModel(rt)
	})
}

func runModel(rt *rapid.T) {
	w := newWorld(rt, tip.MinBytes<<rapid.IntRange(0, 3).Draw(rt, "ring"),
		rapid.Int64Range(500, 30_000).Draw(rt, "target"))
	var subscribers []*subscriber
	payload := func() int { return rapid.IntRange(0, 300).Draw(rt, "payload") }
	pick := func() int { return rapid.IntRange(0, len(subscribers)-1).Draw(rt, "who") }
	ctx := context.Background()
	ended, cancel := context.WithCancel(ctx)
	cancel()

	rt.Repeat(map[string]func(*rapid.T){
		"publish": func(rt *rapid.T) { w.publish(rapid.SliceOfN(names, 1, 60).Draw(rt, "entry"), payload) },
		"build":   func(*rapid.T) { w.build() },
		"install": func(*rapid.T) { w.install() },
		"subscribe": func(rt *rapid.T) {
			f := drawFilters(rt)
			after := rapid.Uint64Range(0, w.history.End()).Draw(rt, "after")
			subscribers = append(subscribers, w.subscribe(f, after))
		},
		"subscribe to the latest": func(rt *rapid.T) {
			f := drawFilters(rt)
			since := rapid.Uint64Range(0, w.history.End()).Draw(rt, "messages since the first attempt")
			after := rapid.Uint64Range(0, w.history.End()-since).Draw(rt, "start of a diff")
			subscribers = append(subscribers, w.subscribeLatest(f, after, w.history.End()-since))
		},
		"find the last": func(rt *rapid.T) { w.findLast(rt) },
		"sort topics":   func(*rapid.T) { w.table.Sort(ctx) },
		"compact":       func(*rapid.T) { w.compact() },
		"read": func(rt *rapid.T) {
			if len(subscribers) == 0 {
				return
			}
			s := subscribers[pick()]
			for range rapid.IntRange(1, 10).Draw(rt, "reads") {
				if s.pos < w.history.End() {
					w.readOrRepair(ctx, s, rapid.IntRange(1, 4000).Draw(rt, "limit"))
				}
			}
		},
		"sleep": func(*rapid.T) {
			for _, s := range subscribers {
				_ = s.Wait(ended) // the next read skips what didn't match
			}
		},
		"snapshot while live": func(*rapid.T) { w.restore(w.history) },
		"restart": func(*rapid.T) {
			w.restore(w.open())
			for i, s := range subscribers { // a client comes back where it was
				s.Close()
				subscribers[i] = w.subscribeLatest(s.filters, s.pos, s.latest)
			}
		},
		"explain": func(rt *rapid.T) {
			after := rapid.Uint64Range(w.history.Oldest()-1, w.history.End()).Draw(rt, "after")
			w.explain(someFilters.Draw(rt, "filters"), after)
		},
		"damage": func(rt *rapid.T) { w.damage(rt) },
		"a trim point rises": func(rt *rapid.T) {
			filter := rapid.SampledFrom([]string{
				"a", "a/**", "a/1", "a/b1/**", "a/b2/c2", "x0/**", "x1/y/z0", "x1/y/**",
			}).Draw(rt, "rule")
			w.rise(filter, rapid.Uint64Range(1, w.history.End()+1).Draw(rt, "trim point"))
		},
		"expire": func(*rapid.T) { w.expire() },
		"repair": func(*rapid.T) { w.repair() },
		"dismiss": func(*rapid.T) { // keeps the number of subscribers small
			if len(subscribers) > 4 {
				i := pick()
				subscribers[i].Close()
				subscribers = slices.Delete(subscribers, i, i+1)
			}
		},
	})

	w.repair()
	for _, s := range subscribers { // all catch up with the end
		for s.pos < w.history.End() {
			w.readOrRepair(ctx, s, 1<<20)
		}
		s.Close()
	}
}

// readOrRepair reads once; a part that is not here is fetched.
func (w *world) readOrRepair(ctx context.Context, s *subscriber, limit int) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute) // ends a Next that is stuck
	defer cancel()
	err := w.next(ctx, s, limit)
	switch {
	case err == nil:
	case errors.Is(err, segments.ErrNotHere), errors.Is(err, segments.ErrCorrupt):
		w.repair()
	default:
		w.t.Fatal(err)
	}
}

// damage breaks a file on the disk behind the log's back.
func (w *world) damage(rt *rapid.T) {
	files := w.history.Manifest().Files
	if len(files) == 0 {
		return
	}
	m := files[rapid.IntRange(0, len(files)-1).Draw(rt, "file")]
	name := "data/" + m.Name()
	if b, _ := w.fsys.ReadFile(name); !bytes.Equal(b, w.copies[m.Hash]) {
		return // it is damaged already
	}
	switch rapid.IntRange(0, 2).Draw(rt, "how") {
	case 0:
		must.OK(w.t, w.fsys.Lose(name))
	case 1:
		must.OK(w.t, w.fsys.FlipBit(name, rapid.Int64Range(0, m.Bytes*8-1).Draw(rt, "bit")))
	case 2:
		must.OK(w.t, w.fsys.Truncate(name, rapid.Int64Range(0, m.Bytes-1).Draw(rt, "size")))
	}
}

// expire removes the oldest range by an edit.
func (w *world) expire() {
	if files := w.history.Manifest().Files; len(files) > 3 {
		refused, mismatch := w.history.Install(segments.Edit{Remove: hashes(upTo(files, files[0].Last))})
		must.OK(w.t, errors.Join(refused, mismatch))
		w.rise("**", w.history.Oldest())
	}
}

// TestSparseReaderSwitchesEarly checks that a reader with few messages doesn't search files for what the tip has.
func TestSparseReaderSwitchesEarly(t *testing.T) {
	const perFile = 10
	w := newWorld(t, 16<<10, 1)
	for range 30 {
		w.publish(slices.Repeat([]string{"a/0", "a/b"}, perFile/2), func() int { return 100 })
		w.build()
		w.install()
	}
	source := w.source()
	source.Lifetimes = nil // as for a large subtree
	c := recovery.NewCursor(source, w.parsed("a/a"), 0)
	defer c.Close()
	_, p, err := c.Next(t.Context(), nil, 1<<20)
	must.OK(t, err)
	must.Equal(t, p.Scanned, w.tip.Head())

	stopped := w.history.NewReader(topic.NewSelection(w.table, w.parsed("a/a")), 0)
	defer stopped.Close()
	stopped.StopAt(w.tip.First() - 1)
	_, _, err = stopped.Read(nil, 1<<20)
	if got, want := c.BytesExamined(), stopped.BytesExamined(); err != nil || got != want || want == 0 {
		t.Errorf("examined %d bytes, but the files before the tip take %d; error: %v", got, want, err)
	}
}

// TestEndAt checks that a reader doesn't search the files after its end, but can still continue there.
func TestEndAt(t *testing.T) {
	const perFile = 10
	w := newWorld(t, 16<<10, 1)
	for range 30 {
		w.publish(slices.Repeat([]string{"a/b"}, perFile), func() int { return 100 })
		w.build()
		w.install()
	}
	filters, err := topic.ParseFilters("a/b")
	must.OK(t, err)
	c := recovery.NewCursor(w.source(), filters, 0)
	defer c.Close()
	c.EndAt(1)
	if _, p, err := c.Next(t.Context(), nil, 1<<20); err != nil || p.Count == 0 || p.Scanned > perFile {
		t.Errorf("first read: %+v, error %v", p, err)
	}
	if _, p, err := c.Next(t.Context(), nil, 1<<20); err != nil || p.Scanned <= perFile {
		t.Errorf("second read: %+v, error %v", p, err)
	}
}
