package repair

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/segments"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// fixture has the files of a node, two stores of one sorted run and four segments, and a peer with copies
// of them.
type fixture struct {
	t      *testing.T
	fsys   *disk.Mem
	topics *topic.Table
	log    *segments.History
	files  []segments.FileMeta
	copies map[segments.Hash][]byte
	all    []message.Record

	mu      sync.Mutex
	refusal error // what the peer answers instead of sending files
	rate    int64 // limit of fetching
}

const (
	perSegment = 20 // messages
	period     = 24 * time.Hour
)

func newFixture(t *testing.T) *fixture {
	w := &fixture{
		t: t, fsys: disk.NewMem(1), topics: topic.NewTable(),
		copies: make(map[segments.Hash][]byte),
	}
	w.open()
	last := make(map[uint32]uint64)
	payload, rng := make([]byte, 1000), rand.NewChaCha8([32]byte{})
	for i := range 6 * perSegment {
		_, _ = rng.Read(payload)
		id, _ := w.topics.Intern(fmt.Appendf(nil, "a/b/t%d", i%5))
		r := message.NewRecord(message.Draft{Payload: payload}, id, uint64(i+1), last[id], int64(i))
		last[id] = r.Seq()
		w.all = append(w.all, r)
		w.log.Append(r)
		w.log.Publish()
		if i%perSegment == perSegment-1 {
			w.must(w.log.Cut())
			w.build()
			w.install(segments.Edit{Add: w.log.Proposals()})
		}
	}
	w.compact(w.log.Manifest().Files[:2])
	w.build() // removes the replaced files
	w.files = w.log.Manifest().Files
	for _, m := range w.files {
		b, err := w.fsys.ReadFile("segments/" + m.Name())
		w.must(err)
		w.copies[m.Hash] = b
	}
	return w
}

func (w *fixture) must(err error) {
	w.t.Helper()
	must.OK(w.t, err)
}

// open restarts the node on its files.
func (w *fixture) open() {
	var err error
	w.log, err = segments.Open(segments.Options{FS: w.fsys.Mount(), Dir: "segments", Topics: w.topics, MaxSealed: 2})
	w.must(err)
	if w.files != nil {
		w.must(w.log.Restore(segments.Manifest{Files: w.files}, uint64(len(w.all)+1)))
	}
}

func (w *fixture) build() {
	for more := true; more; {
		var err error
		more, err = w.log.BuildOne()
		w.must(err)
	}
}

// reader reads all messages after a seq.
func (w *fixture) reader(after uint64) *segments.Reader {
	all, err := topic.ParseFilters("**")
	w.must(err)
	return w.log.NewReader(topic.NewSelection(w.topics, all), after)
}

func (w *fixture) install(e segments.Edit) {
	refused, mismatch := w.log.Install(e)
	w.must(errors.Join(refused, mismatch))
}

// compact replaces some files by two stores.
func (w *fixture) compact(of []segments.FileMeta) {
	e := segments.Edit{Job: 1}
	for _, m := range of {
		e.Remove = append(e.Remove, m.Hash)
	}
	var err error
	e.Add, err = w.log.Merge(segments.MergeOptions{
		Inputs: of, TrimPoint: func(uint32, string) uint64 { return 0 }, Pace: func(int64) error { return nil },
		Cuts: []string{"a/b/t2"},
	})
	w.must(err)
	w.install(e)
}

func (w *fixture) repairer(every time.Duration, rate int64) *Repairer {
	caughtUp := make(chan struct{})
	close(caughtUp)
	rp, err := New(Options{
		History: w.log, Builds: noBuilds{}, Root: w.fsys.Mount(), Dir: "segments",
		Log: hclog.NewNullLogger(), ScrubEvery: every, ScrubRate: rate, CaughtUp: caughtUp,
		Peers: w, FetchRate: w.rate,
		Current: func() bool { return true },
		Fits:    func(int64) bool { return true },

		UpdateLocalFrom: func() {},
	})
	w.must(err)
	return rp
}

// Others implements Peers.
func (w *fixture) Others() []raft.ServerID {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.refusal != nil {
		return nil
	}
	return []raft.ServerID{"peer"}
}

// Fetch implements Peers.
func (w *fixture) Fetch(_ context.Context, _ raft.ServerID, h segments.Hash, offset, length int64, to io.Writer) error {
	w.mu.Lock()
	refusal := w.refusal
	w.mu.Unlock()
	if refusal != nil {
		return refusal
	}
	_, err := to.Write(w.copies[h][offset:][:length])
	return err
}

// refuse makes the peer unavailable, or available again if the error is nil.
func (w *fixture) refuse(with error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.refusal = with
}

// run runs Repair and Scrub until stop is called.
func run(rp *Repairer) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var g sync.WaitGroup
	g.Go(func() { _ = rp.Repair(ctx) })
	g.Go(func() { _ = rp.Scrub(ctx) })
	return func() {
		cancel()
		g.Wait()
	}
}

// complete checks that every file is undamaged and that all messages can be read.
func (w *fixture) complete() {
	w.t.Helper()
	for _, m := range w.files {
		b, err := w.fsys.ReadFile("segments/" + m.Name())
		if err != nil || !bytes.Equal(b, w.copies[m.Hash]) {
			w.t.Fatalf("%s is missing or damaged: %d bytes, %v", m.Name(), len(b), err)
		}
	}
	list, err := w.fsys.List("segments")
	w.must(err)
	if len(list) != len(w.files) {
		w.t.Fatalf("got %d files, want %d: %v", len(list), len(w.files), list)
	}
	r := w.reader(0)
	defer r.Close()
	for at := uint64(0); at < uint64(len(w.all)); {
		b, p, err := r.Read(nil, 1<<20)
		w.must(err)
		for ; len(b) > 0; at++ {
			var rec message.Record
			rec, b, err = message.Split(b)
			w.must(err)
			if !bytes.Equal(rec, w.all[at]) {
				w.t.Fatalf("message %d has wrong bytes", at+1)
			}
		}
		if p.Scanned != at {
			w.t.Fatalf("scanned up to %d, read up to %d", p.Scanned, at)
		}
	}
}

// inBubble runs f with virtual time.
func inBubble(t *testing.T, f func(t *testing.T, w *fixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { f(t, newFixture(t)) })
}

// damages are the ways to damage a file.
var damages = map[string]func(w *fixture, m segments.FileMeta, path string) error{
	"flipped": func(w *fixture, m segments.FileMeta, path string) error { return w.fsys.FlipBit(path, m.Bytes*4) },
	"cut":     func(w *fixture, m segments.FileMeta, path string) error { return w.fsys.Truncate(path, m.Bytes-7) },
	"removed": func(w *fixture, _ segments.FileMeta, path string) error { return w.fsys.Lose(path) },
}

// TestScrubRepairs: any damage of a file is found in the next round, and repaired from the peer.
func TestScrubRepairs(t *testing.T) {
	for what, damage := range damages {
		t.Run(what, func(t *testing.T) {
			inBubble(t, func(t *testing.T, w *fixture) {
				rp := w.repairer(period, 0)
				stop := run(rp)
				defer stop()
				time.Sleep(time.Hour)
				for i, m := range w.files {
					w.must(damage(w, m, "segments/"+m.Name()))
					time.Sleep(period)
					w.complete()
					if s := rp.ScrubStatus(); s.Bad != int64(i+1) || s.LastBad.File != m.Name() || s.Due != 0 ||
						time.Since(s.Round) > period {
						t.Fatalf("%+v", s)
					}
				}
				if rp.Lacking() != "" {
					t.Error(rp.Lacking())
				}
			})
		})
	}
}

// TestEveryFileInTime: each file is read every ScrubEvery, also if the rate is only just enough.
func TestEveryFileInTime(t *testing.T) {
	for _, rate := range []int64{0, 1} {
		inBubble(t, func(t *testing.T, w *fixture) {
			every := period
			if rate == 1 { // one byte per second
				every = time.Duration(2*total(w.log.Files())+4096) * time.Second
			}
			rp := w.repairer(every, rate)
			stop := run(rp)
			defer stop()
			for round := range 5 {
				time.Sleep(every - time.Second)
				if s := rp.ScrubStatus(); s.Due != 0 || s.Intact != int64((round+1)*len(w.files)) {
					t.Fatalf("round %d: %+v", round+1, s)
				}
				time.Sleep(time.Second)
			}
		})
	}
}

// TestScrubReportsAFailedSync checks that the node learns of it. Other errors only cost the state of the scrub.
func TestScrubReportsAFailedSync(t *testing.T) {
	for fault, isReported := range map[string]bool{`on syncdir "*" fail EIO`: true, `on write "*" fail ENOSPC`: false} {
		inBubble(t, func(t *testing.T, w *fixture) {
			rp := w.repairer(period, total(w.log.Files()))
			w.must(w.fsys.Fault(fault))

			ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
			defer cancel()
			if err := rp.Scrub(ctx); (err != nil) != isReported {
				t.Errorf("%s: got %v", fault, err)
			}
		})
	}
}

// TestScrubResumes: after a restart, the scrub continues where it stopped. Without its state, it reads all
// files.
func TestScrubResumes(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		rate := total(w.log.Files()) / 60 // one minute for all files
		rp := w.repairer(period, rate)
		stop := run(rp)
		time.Sleep(30 * time.Second)
		stop()
		done := rp.ScrubStatus().Intact
		if done == 0 || done >= int64(len(w.files)) {
			t.Fatalf("%d files were read in half the time", done)
		}
		w.open()
		rp = w.repairer(period, rate)
		stop = run(rp)
		time.Sleep(time.Hour)
		stop()
		if got := rp.ScrubStatus(); got.Intact != int64(len(w.files))-done || got.Due != 0 {
			t.Fatalf("%d files were read before the restart, and after it %+v", done, got)
		}
		w.must(w.fsys.PutFile(scrubFile, []byte("{")))
		w.open()
		rp = w.repairer(period, rate)
		stop = run(rp)
		time.Sleep(time.Hour)
		stop()
		if got := rp.ScrubStatus(); got.Intact != int64(len(w.files)) {
			t.Fatalf("without saved state: %+v", got)
		}
	})
}

// TestScrubSkipsMemtables: the manifest can name a segment that this node has only in memory. Scrub must
// skip it. If it tried again and again, the virtual time of this test would stop.
func TestScrubSkipsMemtables(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		one := func(seed uint64) *fixture {
			x := &fixture{t: t, fsys: disk.NewMem(seed), topics: w.topics}
			x.open()
			for _, r := range w.all[:perSegment] {
				x.log.Append(r)
				x.log.Publish()
			}
			x.must(x.log.Cut())
			return x
		}
		fast, slow := one(2), one(3)
		fast.build()
		slow.install(segments.Edit{Add: fast.log.Proposals()})
		rp := slow.repairer(period, 0)
		stop := run(rp)
		defer stop()
		time.Sleep(period / 2)
		if s := rp.ScrubStatus(); s.Due != 0 || s.Intact != 0 {
			t.Fatalf("%+v", s)
		}
		slow.build()
		time.Sleep(period) // the next round begins meanwhile
		if s := rp.ScrubStatus(); s.Intact != 1 || s.Bad != 0 {
			t.Errorf("%+v", s)
		}
	})
}

// TestScrubOff: with ScrubEvery 0, no file is read.
func TestScrubOff(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		rp := w.repairer(0, 0)
		stop := run(rp)
		defer stop()
		time.Sleep(10 * period)
		if s := rp.ScrubStatus(); s.Bytes != 0 || s.Every != 0 || s.Due != 0 {
			t.Errorf("%+v", s)
		}
	})
}

// TestLostFile: if no node has a file, operators and readers learn its name, since when it is missing, and
// why. If an operator puts it back, it is used again.
func TestLostFile(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		w.refuse(errors.New("no other node is known"))
		rp := w.repairer(period, 0)
		stop := run(rp)
		defer stop()
		time.Sleep(time.Hour)
		bad := w.files[3]
		w.must(w.fsys.FlipBit("segments/"+bad.Name(), 8000))
		time.Sleep(period)
		since := rp.ScrubStatus().LastBad.Time.UTC().Format(time.RFC3339)
		contains := func(got string, parts ...string) {
			t.Helper()
			for _, p := range parts {
				if !strings.Contains(got, p) {
					t.Errorf("%q doesn't contain %q", got, p)
				}
			}
		}
		contains(rp.Lacking(), bad.Name(), "is missing since "+since, fmt.Sprintf("messages %d to %d", bad.First, bad.Last),
			"no other node is known")

		r := w.reader(bad.First - 1)
		_, _, err := r.Read(nil, 1<<20)
		r.Close()
		if !errors.Is(err, segments.ErrNotHere) {
			t.Fatal(err)
		}
		contains(rp.ReportMissing(err).Error(), bad.Name(), fmt.Sprint("position ", bad.First), "missing since "+since,
			"no other node is known")
		if other := errors.New("other"); rp.ReportMissing(other) != other {
			t.Error("Explain changed another error")
		}

		w.must(w.fsys.Lose("segments/" + w.files[0].Name()))
		time.Sleep(period)
		contains(rp.Lacking(), fmt.Sprintf("2 of %d files are missing", len(w.files)), w.files[0].Name())

		w.must(w.fsys.PutFile("segments/"+bad.Name(), w.copies[bad.Hash]))
		time.Sleep(time.Minute)
		contains(rp.Lacking(), "the file "+w.files[0].Name())
		w.refuse(nil)
		time.Sleep(time.Minute)
		w.complete()
		if rp.Lacking() != "" || rp.ReportMissing(err) != err {
			t.Errorf("%q, %v", rp.Lacking(), rp.ReportMissing(err))
		}
	})
}

// TestChecks: each page continues after the last one. A deep check finds damage, which is then repaired.
func TestChecks(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		rp := w.repairer(0, 0)
		stop := run(rp)
		defer stop()
		for i := range w.files {
			var seq uint64
			var hash []byte
			if i > 0 {
				seq, hash = w.files[i-1].First, w.files[i-1].Hash[:]
			}
			page, more, err := rp.Checks(t.Context(), seq, hash, OnlySizes)
			if err != nil || more || len(page) != len(w.files)-i || page[0].FileMeta != w.files[i] || !page[0].Here {
				t.Fatalf("after file %d: %d files, more %v, %v", i, len(page), more, err)
			}
		}
		gone := segments.Hash{1}
		if page, _, err := rp.Checks(t.Context(), w.files[2].First, gone[:], OnlySizes); err != nil ||
			len(page) != len(w.files)-3 {
			t.Errorf("after a file that was replaced: %d files, %v", len(page), err)
		}
		bad := w.files[1]
		w.must(w.fsys.FlipBit("segments/"+bad.Name(), bad.Bytes*4))
		page, _, err := rp.Checks(t.Context(), 0, nil, LocalFiles)
		w.must(err)
		for _, c := range page {
			if (c.Bad != nil) != (c.FileMeta == bad) {
				t.Errorf("%s: damage %v", c.Name(), c.Bad)
			}
		}
		time.Sleep(time.Minute)
		w.complete()
	})
}

// TestShallowChecks: a check that isn't deep finds deleted and truncated files without reading others.
func TestShallowChecks(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		rp := w.repairer(0, 0)
		stop := run(rp)
		defer stop()
		bad := map[segments.FileMeta]bool{w.files[1]: true, w.files[3]: true}
		w.must(w.fsys.Remove("segments/" + w.files[1].Name()))
		w.must(w.fsys.Truncate("segments/"+w.files[3].Name(), w.files[3].Bytes/2))
		page, _, err := rp.Checks(t.Context(), 0, nil, OnlySizes)
		w.must(err)
		for _, c := range page {
			if (c.Bad != nil) != bad[c.FileMeta] {
				t.Errorf("%s: damage %v", c.Name(), c.Bad)
			}
		}
		if s := rp.ScrubStatus(); s.Intact != 0 {
			t.Errorf("%d other files were read", s.Intact)
		}
		time.Sleep(time.Minute)
		w.complete()
	})
}

// noBuilds is a node that isn't building files.
type noBuilds struct{}

func (noBuilds) IsBuilding(segments.FileMeta) bool { return false }
func (noBuilds) Changed() <-chan struct{}          { return nil }

// total returns the size of these files.
func total(files []segments.FileState) (bytes int64) {
	for _, f := range files {
		bytes += f.Bytes
	}
	return bytes
}

// TestScrubPassesUnopenable checks that a file that can't be opened doesn't keep the scrub from the other files.
func TestScrubPassesUnopenable(t *testing.T) {
	for errno, bad := range map[string]bool{"EIO": true, "EACCES": false} {
		inBubble(t, func(t *testing.T, w *fixture) {
			w.must(w.fsys.Fault("on open " + w.files[0].Name() + " fail " + errno))
			rp := w.repairer(period, 0)
			defer run(rp)()
			time.Sleep(period - time.Second)
			if s := rp.ScrubStatus(); s.Intact != int64(len(w.files)-1) || (s.Bad > 0) != bad {
				t.Errorf("%s: %+v", errno, s)
			}
		})
	}
}
