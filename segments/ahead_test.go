package segments

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/must"
)

// coldDisk counts the reads that would reach a device below a page cache, which is empty at first and has no limit. It
// is not safe for concurrent use.
type coldDisk struct {
	disk.FS
	cached       map[filePage]bool
	reads, bytes int64
	busy         bool // no requested read has finished, as far as ReadIfCached can tell
}

type filePage struct {
	file   string
	number int64
}

const pageBytes = 4 << 10

func newColdDisk() *coldDisk {
	return &coldDisk{FS: disk.NewMem(1).Mount(), cached: map[filePage]bool{}}
}

// forget empties the page cache, and resets the counts.
func (d *coldDisk) forget() {
	clear(d.cached)
	d.reads = 0
	d.bytes = 0
}

func (d *coldDisk) Open(name string) (disk.File, error) {
	f, err := d.FS.Open(name)
	if err != nil {
		return nil, err
	}
	return coldFile{f, d, name}, nil
}

type coldFile struct {
	disk.File
	disk *coldDisk
	name string
}

func (f coldFile) ReadAt(b []byte, off int64) (int, error) {
	f.ReadAhead(off, int64(len(b)))
	return f.File.ReadAt(b, off)
}

// ReadAhead counts one read for each series of pages that aren't cached.
func (f coldFile) ReadAhead(off, n int64) {
	reading := false
	for number := off / pageBytes; number*pageBytes < off+n; number++ {
		page := filePage{f.name, number}
		missing := !f.disk.cached[page]
		if missing {
			f.disk.cached[page] = true
			f.disk.bytes += pageBytes
		}
		if missing && !reading {
			f.disk.reads++
		}
		reading = missing
	}
}

func (coldFile) Forget() {}

// incompressibleSegments is like segmentsOf, but its files are as large as their records.
func incompressibleSegments(t *testing.T, fsys disk.FS, segments, records int, name func() string) *stream {
	s := newStream(t, fsys)
	random := rand.NewChaCha8([32]byte{})
	payload := make([]byte, layoutPayload)
	for range segments {
		for range records {
			_, _ = random.Read(payload)
			s.publishPayload(name(), payload)
		}
		s.log.Publish()
		must.OK(t, s.log.Cut())
	}
	s.build(t)
	return s
}

// TestCrowdSharesTheReadsOfAShortRange lets each client read one account from a run that has no projection. Each needs
// a block of each row group, but all together must take only about one read per 64 KiB of the file.
func TestCrowdSharesTheReadsOfAShortRange(t *testing.T) {
	const accounts, clients = 1000, 200
	d, rng := newColdDisk(), rand.New(rand.NewPCG(1, 1))
	s := incompressibleSegments(t, d, 4, 2000, func() string { return fmt.Sprint("bank/", rng.IntN(accounts)) })
	s.gatherBytes = 4 * 2000 * 512
	s.compact(t, 0, 4, nil)

	d.forget()
	for _, account := range rng.Perm(accounts)[:clients] {
		s.expect(t, 0, 1<<20, fmt.Sprint("bank/", account))
	}

	units := s.log.Manifest().Files[0].Bytes / (64 << 10)
	t.Logf("%d reads for %d units", d.reads, units)
	if d.reads > units*3/2 {
		t.Errorf("the crowd took %d reads, for a file of %d units", d.reads, units)
	}
}

// TestReadAheadGrowsWithTheRead follows a reader of one subtree through a run. If it requested all that it may before
// its first message, the first clients of a crowd would keep the disk from serving the last.
func TestReadAheadGrowsWithTheRead(t *testing.T) {
	const segments, filter = 32, "bank/3/**"
	d, rng := newColdDisk(), rand.New(rand.NewPCG(1, 1))
	s := incompressibleSegments(t, d, segments, 512, func() string { return fmt.Sprint("bank/", rng.IntN(4), "/x") })
	s.gatherBytes = 1
	s.compact(t, 0, segments, nil)
	s.log.scanner.Window = 32 << 10

	d.forget()
	r := s.slowReader(t, filter)
	r.step(t)
	forFirstMessage := d.bytes

	for r.at < s.log.End()/2 {
		r.step(t)
	}
	forFirstHalf := d.bytes

	r.finish(t, filter, 0)
	t.Logf("%d bytes for the first message, %d for half, and %d for all", forFirstMessage, forFirstHalf, d.bytes)
	if forFirstMessage > d.bytes/3 {
		t.Errorf("the reader has requested %d of its %d bytes before its first message", forFirstMessage, d.bytes)
	}
	if forFirstHalf < d.bytes*9/10 {
		t.Errorf("halfway, the reader has requested only %d of its %d bytes", forFirstHalf, d.bytes)
	}
}

// TestLargeReaderOpensTheNextRangeLate checks that a reader's first message costs no work for the next range, and that
// this range is still open in time.
func TestLargeReaderOpensTheNextRangeLate(t *testing.T) {
	const segments, filter = 16, "bank/3/**"
	rng := rand.New(rand.NewPCG(1, 1))
	name := func() string { return fmt.Sprint("bank/", rng.IntN(4), "/x") }
	s := incompressibleSegments(t, disk.NewMem(1).Mount(), segments+1, 512, name)
	s.gatherBytes = 1
	s.compact(t, 0, segments, nil)
	s.log.scanner.Window = 32 << 10
	s.log.scanner.Go = func(work func()) { work() }

	r := s.slowReader(t, filter)
	r.step(t)
	must.Equal(t, len(r.ahead.ranges), 0)

	for r.at < s.log.Manifest().Files[0].Last*3/4 {
		r.step(t)
	}
	must.Equal(t, len(r.ahead.ranges), 1)
	r.finish(t, filter, 0)
}
