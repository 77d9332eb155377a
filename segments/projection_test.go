package segments

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/jepsen/remains"
	"chorale/segments/format"
	"chorale/segments/scan"

	"pgregory.net/rapid"
)

// rowGroups returns one store with so many row groups of 1,000 messages. The callback gets the number of a message.
func rowGroups(t *testing.T, fsys disk.FS, groups int, name func(n int) string) *stream {
	s := newStream(t, fsys)
	s.gatherBytes = 1 // so that even a first merge writes a projection
	for range groups {
		s.entry(1000, func() (string, int) { return name(len(s.all)), 90 })
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	s.compact(t, 0, groups, nil)
	return s
}

// interleaved names the topics of 200 accounts that trade all the time, and had one alert each.
func interleaved(n int) string {
	if n < 200 {
		return fmt.Sprintf("bank/%d/alert", n)
	}
	return fmt.Sprintf("bank/%d/trade", n%200)
}

// contents returns the bytes of a file of the manifest.
func (s *stream) contents(t *testing.T, m FileMeta) []byte {
	f := must.Get(s.log.o.FS.Open(s.log.path(m.Name())))
	defer f.Close()
	b := make([]byte, m.Bytes)
	_, err := f.ReadAt(b, 0)
	must.OK(t, err)
	return b
}

// projectionBytes checks all files, and returns the size of their projections.
func (s *stream) projectionBytes(t *testing.T) (sum uint64) {
	for _, m := range s.log.Manifest().Files {
		report := format.Examine(bytes.NewReader(s.contents(t, m)), m.Bytes, m.Name())
		must.OK(t, report.Err())
		sum += report.Projected
	}
	return sum
}

// readCounter counts the reads of all files.
type readCounter struct {
	disk.FS
	reads int
}

func (c *readCounter) Open(name string) (disk.File, error) {
	f, err := c.FS.Open(name)
	return countedFile{f, c}, err
}

type countedFile struct {
	disk.File
	counter *readCounter
}

func (f countedFile) ReadAt(b []byte, off int64) (int, error) {
	f.counter.reads++
	return f.File.ReadAt(b, off)
}

// TestReadsOfAnAccount makes the history eight times as long. One account must not need more reads for that.
func TestReadsOfAnAccount(t *testing.T) {
	// The directory, a table and up to two leaves of each index, and the messages.
	const mostReads = 1 + 3 + 3 + 1

	for _, groups := range []int{4, 32} {
		counter := &readCounter{FS: disk.NewMem(1).Mount()}
		s := rowGroups(t, counter, groups, interleaved)
		reads := func(order scan.Order) int {
			s.log.ClearCache()
			s.log.scanner.Order, counter.reads = order, 0
			s.expect(t, 0, 1<<20, "bank/77/**")
			return counter.reads
		}

		if n := reads(scan.RowGroups); n < groups {
			t.Fatalf("the account isn't scattered: %d row groups take %d reads", groups, n)
		}
		if n := reads(scan.Cheaper); n > mostReads {
			t.Errorf("%d row groups take %d reads", groups, n)
		}
	}
}

func TestOnlyScatteredTopicsAreProjected(t *testing.T) {
	for shape, name := range map[string]func(n int) string{
		"busy":        func(n int) string { return fmt.Sprint("prices/", n%2) },
		"short-lived": func(n int) string { return fmt.Sprint("orders/", n/5+n%5*20) },
		"two bursts":  func(n int) string { return fmt.Sprint("builds/", n/50%80) },
	} {
		if n := rowGroups(t, disk.NewMem(1).Mount(), 8, name).projectionBytes(t); n > 0 {
			t.Errorf("%s topics have a projection of %d bytes", shape, n)
		}
	}
}

func TestFirstMergeWritesNoProjection(t *testing.T) {
	s := segmentsOf(t, disk.NewMem(1).Mount(), 16, 512, interleaved)
	s.gatherBytes = 8 * 512 * 512

	s.compact(t, 0, 8, nil)
	s.compact(t, 1, 9, nil)
	s.compact(t, 0, 1, nil) // a rewrite
	must.Equal(t, s.projectionBytes(t), 0)

	s.compact(t, 0, 2, nil)
	if s.projectionBytes(t) == 0 {
		t.Error("the second merge has written no projection")
	}
}

// TestProjectionHasSlices reads some accounts with a long history. They must not need memory for all of it.
func TestProjectionHasSlices(t *testing.T) {
	const groups, accountBytes = 32, 32 * 20 * 512
	s := segmentsOf(t, disk.NewMem(1).Mount(), groups, 1000, func(n int) string { return fmt.Sprint("bank/", n%50) })
	s.gatherBytes = 1
	s.compact(t, 0, groups, nil)
	s.log.scanner.Window, s.log.scanner.Order = 64<<10, scan.Projection

	r := s.log.NewReader(topic.NewSelection(s.table, filters(t, "bank/10", "bank/20", "bank/30", "bank/40")), 0)
	defer r.Close()
	_, _, err := r.Read(nil, 1)
	must.OK(t, err)
	if r.Loaded() > s.log.End()/8 || r.BytesExamined() > accountBytes {
		t.Errorf("the first window ends at %d of %d, and took %d bytes", r.Loaded(), s.log.End(), r.BytesExamined())
	}
}

// TestChoiceOfOrder compares the plan of each reader with its plans for both orders.
func TestChoiceOfOrder(t *testing.T) {
	const groups = 16
	s := rowGroups(t, disk.NewMem(1).Mount(), groups, interleaved)
	some := []string{"bank/10/**", "bank/40/**", "bank/70/**"}

	for _, c := range []struct {
		reader  string
		filters []string
		after   uint64
		budget  int64
		want    scan.Order
	}{
		{"scattered accounts", some, 0, DefaultWindowBytes, scan.Projection},
		{"the same without memory", some, 0, 32 << 10, scan.RowGroups},
		{"the same in the last row group", some, 1000*groups - 500, DefaultWindowBytes, scan.RowGroups},
		{"nearly everything", []string{"bank/*/trade"}, 0, DefaultWindowBytes, scan.RowGroups},
	} {
		s.log.scanner.Budget = scan.NewBudget(c.budget)
		plan := func(order scan.Order) (plan Plan) {
			s.log.ClearCache()
			s.log.scanner.Order = order
			sel := topic.NewSelection(s.table, filters(t, c.filters...))
			must.OK(t, s.log.Explain(sel, TrimPoints{}, c.after, s.log.End(), func(p Plan) error { plan = p; return nil }))
			return plan
		}

		if plan(scan.RowGroups) == plan(scan.Projection) {
			t.Fatalf("%s: both orders have the same plan", c.reader)
		}
		if got, want := plan(scan.Cheaper), plan(c.want); got != want {
			t.Errorf("%s: got %+v, want %+v", c.reader, got, want)
		}
		if got := plan(c.want).Reads; c.want == scan.Projection && (got < 2 || got > 5) {
			t.Errorf("%s: %d reads, want at most one per account, and one or two for the indexes", c.reader, got)
		}
	}
}

// TestEveryOrder merges and rewrites a stream at random, while its messages expire and its topics are deleted. Both
// orders must give the same messages as the model, between any two seqs and with any amount of memory.
func TestEveryOrder(t *testing.T) {
	projected := false
	rapid.Check(t, func(rt *rapid.T) {
		s := newStream(t, disk.NewMem(1).Mount())
		rng := rand.New(rand.NewPCG(rapid.Uint64().Draw(rt, "seed"), 1))
		s.gatherBytes, s.log.sortBytes = 1<<(12+rng.IntN(5)), 1<<(10+rng.IntN(10))
		s.log.scanner.Window, s.log.scanner.Budget = 1<<(11+rng.IntN(8)), scan.NewBudget(1<<(14+rng.IntN(10)))

		// Lasting topics share their blocks with short-lived ones, which the projection may lack.
		const segments = 8
		accounts, shortLivedPercent := 2+rng.IntN(12), rng.IntN(90)
		for range segments {
			s.entry(1+rng.IntN(80), func() (string, int) {
				if rng.IntN(100) < shortLivedPercent {
					return fmt.Sprintf("a/%d/order%d", rng.IntN(accounts), len(s.all)), rng.IntN(1000)
				}
				return fmt.Sprintf("a/%d/x", rng.IntN(accounts)), rng.IntN(1000)
			})
			must.OK(t, s.log.Cut())
		}
		s.build(t)

		for _, from := range []int{rng.IntN(5), 0, 0} { // the last is a rewrite
			expired, deleted := s.all[rng.IntN(len(s.all))], s.all[rng.IntN(len(s.all))]
			s.trims[expired.Topic()] = max(s.trims[expired.Topic()], expired.Seq())
			s.trims[deleted.Topic()] = s.log.End() + 1
			s.compact(t, from, len(s.log.Manifest().Ranges()), s.cuts(1+rng.IntN(3)))
			projected = s.projectionBytes(t) > 0 || projected

			for _, s.log.scanner.Order = range []scan.Order{scan.Cheaper, scan.RowGroups, scan.Projection} {
				for _, list := range [][]string{{"a/*/*"}, {"a/*/x"}, {"a/0/**", "a/5/x"}} {
					after := rng.Uint64N(s.log.End())
					s.expectBetween(t, after, after+1+rng.Uint64N(s.log.End()-after), list...)
				}
			}
		}
	})
	if !projected {
		t.Error("no file had a projection")
	}
}

// expectBetween compares a read of the seqs (after, end] with the model, and then also reading on after that end.
func (s *stream) expectBetween(t *testing.T, after, end uint64, list ...string) {
	t.Helper()
	f := filters(t, list...)
	r := s.log.NewReader(topic.NewSelection(s.table, f), after)
	defer r.Close()
	r.EndAt(end)

	var got []uint64
	for _, stop := range []uint64{end, s.log.End()} {
		for r.StopAt(stop); r.pos < stop; {
			b, p, err := r.Read(nil, 16<<10)
			must.OK(t, err)
			got = append(got, s.seqs(t, b, p.Count)...)
		}
		want := slices.DeleteFunc(s.want(f, after), func(seq uint64) bool { return seq > r.pos })
		if !slices.Equal(got, want) {
			t.Fatalf("%q from %d to %d in order %d: got %v, want %v", list, after, stop, s.log.scanner.Order, got, want)
		}
	}
}

func TestRewriteErasesBothOrders(t *testing.T) {
	s := newStream(t, disk.NewMem(1).Mount())
	s.gatherBytes = 1
	for range 4 {
		s.fill = 'S'
		s.publish("bank/77/secret", 20)
		s.fill = 0
		s.entry(400, func() (string, int) { return interleaved(len(s.all)), 90 })
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	s.compact(t, 0, 4, nil)

	const payload = "SSSSSSSSSSSSSSSSSSSS"
	f := s.log.view.Load().files[0]
	projection := format.HeaderBytes + f.Footer.Blocks - int64(s.projectionBytes(t))
	if b := s.contents(t, f.Meta); !remains.Has(b[:projection], payload) || !remains.Has(b[projection:], payload) {
		t.Fatal("the secret isn't in both orders")
	}

	s.trims[s.id("bank/77/secret")] = s.log.End() + 1
	s.compact(t, 0, 1, nil)
	if remains.Has(s.contents(t, s.log.Manifest().Files[0]), payload, "secret") {
		t.Error("the rewritten store has the secret")
	}
	if s.projectionBytes(t) == 0 {
		t.Error("the other accounts have lost their projection")
	}
}

// TestDamagedProjection damages the last block of the projection. Its reader must find that, and so must a scrub.
func TestDamagedProjection(t *testing.T) {
	const lastAccount = "bank/99/**"
	for finder, find := range map[string]func(*stream, FileMeta) error{
		"a reader": func(s *stream, _ FileMeta) error {
			_, err := s.read(t, filters(t, lastAccount), 0, 1<<20)
			return err
		},
		"a scrub": func(s *stream, m FileMeta) error { return s.log.Verify(m, anyPace) },
	} {
		fsys := disk.NewMem(1)
		s := rowGroups(t, fsys.Mount(), 4, interleaved)
		f := s.log.view.Load().files[0]
		good := s.contents(t, f.Meta)
		bad := bytes.Clone(good)
		bad[format.HeaderBytes+f.Footer.Blocks-1] ^= 1
		must.OK(t, fsys.PutFile(f.Path, bad))
		s.expect(t, 0, 1<<20, "**") // the row groups are intact

		if err := find(s, f.Meta); !errors.Is(err, ErrCorrupt) || len(s.log.Missing()) != 1 {
			t.Fatalf("%s got %v, and %d files are missing", finder, err, len(s.log.Missing()))
		}
		must.OK(t, importFile(s.log, f.Meta, good))
		s.expect(t, 0, 1<<20, lastAccount)
	}
}
