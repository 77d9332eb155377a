package repair

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/segments"

	"github.com/hashicorp/go-hclog"
)

// empty deletes all files of the node and restarts it.
func (w *fixture) empty() {
	for _, m := range w.files {
		w.must(w.fsys.Lose("segments/" + m.Name()))
	}
	w.open()
}

// TestOrder: Repair first fetches the files that readers wait for, then unfinished downloads, then the newest.
func TestOrder(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		w.empty()
		n := len(w.files)
		begun, asked := w.files[n-3], w.files[2]
		w.must(w.fsys.MkdirAll("downloads"))
		w.must(w.fsys.PutFile("downloads/"+begun.Name()+".part", w.copies[begun.Hash][:100]))
		rp := w.repairer(0, 0)
		r := w.reader(asked.First - 1)
		_, _, err := r.Read(nil, 1<<20)
		r.Close()
		x := &repair{rp: rp}
		var got []segments.FileMeta
		missing := w.log.Missing()
		x.update(missing)
		_ = rp.ReportMissing(err)
		for m, ok := x.next(missing); ok; m, ok = x.next(missing) {
			missing = slices.DeleteFunc(missing, func(other segments.FileMeta) bool { return other == m })
			got = append(got, m)
		}
		want := []segments.FileMeta{asked, begun}
		for _, m := range slices.Backward(w.files) {
			if m != asked && m != begun && m.First > 1 {
				want = append(want, m)
			}
		}
		if len(got) != n || !slices.Equal(got[:len(want)], want) {
			t.Errorf("got %v\nwant %v", got, want)
		}
	})
}

// TestEmptyNode: a node without files gets all of them and reports its progress. After a restart, it
// continues where it stopped.
func TestEmptyNode(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		all := total(w.log.Files())
		w.empty()
		var log bytes.Buffer
		w.rate = all / 60 // one minute for all files
		rp := w.repairer(0, 0)
		rp.o.Log = hclog.New(&hclog.LoggerOptions{Output: &log, DisableTime: true})
		stop := run(rp)
		time.Sleep(35 * time.Second)
		synctest.Wait()
		s := rp.FetchStatus()
		stop()
		if here := s.AllBytes - s.MissingBytes + s.PartialBytes; s.Active != s.Missing || here < all*4/10 ||
			here > all*9/10 || s.Left <= 0 || s.Left > time.Minute {
			t.Errorf("%d bytes are here after half the time: %+v", here, s)
		}
		w.open()
		again := w.repairer(0, 0)
		again.o.Log = rp.o.Log
		stop = run(again)
		time.Sleep(time.Minute)
		stop()
		w.complete()
		if end := again.FetchStatus(); end.Received+s.Received > all+all/20 || end.Missing != 0 || end.Left != 0 {
			t.Errorf("got %d and %d bytes for files of %d: %+v", s.Received, end.Received, all, end)
		}
		for _, want := range []string{
			`fetching missing files: progress="0.0 % of the data is here, 6 files`,
			"still fetching missing files", " left at ", "no file is missing any more: fetched=",
		} {
			if !strings.Contains(log.String(), want) {
				t.Errorf("the log doesn't have %q:\n%s", want, log.String())
			}
		}
	})
}

// TestOldManifest: after a start, Repair waits for a current manifest, but not forever.
func TestOldManifest(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		for _, becomesCurrent := range []bool{true, false} {
			w.empty()
			rp, begun := w.repairer(0, 0), time.Now()
			rp.o.Current = func() bool { return becomesCurrent && time.Since(begun) > 5*time.Second }
			stop := run(rp)
			time.Sleep(4 * time.Second)
			synctest.Wait()
			if s := rp.FetchStatus(); s.Received > 0 {
				t.Errorf("%d bytes arrived before the manifest was current", s.Received)
			}
			time.Sleep(currentTimeout)
			synctest.Wait()
			stop()
			w.complete()
		}
	})
}

// TestOldDownloads: Repair deletes an unfinished download that the manifest doesn't name, but not before
// the manifest is current. It keeps the download of a missing file until a node can send the rest.
func TestOldDownloads(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		w.empty()
		w.refuse(errors.New("unreachable"))
		left := w.files[3]
		old := "00000000000000000001-00000000000000000009-0123456789abcdef.seg"
		w.must(w.fsys.MkdirAll("downloads"))
		w.must(w.fsys.PutFile("downloads/"+left.Name()+".part", w.copies[left.Hash][:100]))
		w.must(w.fsys.PutFile("downloads/"+old+".part", make([]byte, 50)))
		rp := w.repairer(0, 0)
		current := make(chan bool)
		rp.o.Current = func() bool {
			select {
			case <-current:
				return true
			default:
				return false
			}
		}
		defer run(rp)()
		for _, step := range []struct {
			wait time.Duration
			then func()
			want int
		}{{time.Hour, func() { close(current) }, 2}, {2 * time.Minute, func() {}, 1}, {time.Hour, func() {}, 1}} {
			time.Sleep(step.wait)
			synctest.Wait()
			if n, _ := rp.fetcher.downloads.Stats(); n != step.want {
				t.Fatalf("%d unfinished downloads, want %d", n, step.want)
			}
			step.then()
		}
		if s := rp.FetchStatus(); s.PartialBytes != 100 || s.Dropped != 50 {
			t.Errorf("%+v", s)
		}
		w.refuse(nil)
		time.Sleep(time.Minute)
		w.complete()
		if s := rp.FetchStatus(); s.Received != total(w.log.Files())-100 {
			t.Errorf("%+v", s)
		}
	})
}

// TestDamagedEverywhere: if all copies of a file are damaged, Repair fetches it a few times per day and
// says why it is missing.
func TestDamagedEverywhere(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		w.empty()
		bad := w.files[3]
		w.copies[bad.Hash] = make([]byte, bad.Bytes)
		rp := w.repairer(0, 0)
		defer run(rp)()
		time.Sleep(24 * time.Hour)
		synctest.Wait()
		if s := rp.FetchStatus(); s.Missing != 1 || s.Dropped < 20*bad.Bytes || s.Dropped > 40*bad.Bytes {
			t.Errorf("%d copies were fetched in a day, want 20 to 40: %+v", s.Dropped/bad.Bytes, s)
		}
		if got := rp.Lacking(); !strings.Contains(got, "copies were damaged, the next one is fetched in 1h0m0s") {
			t.Errorf("Lacking returns %q", got)
		}
	})
}

// TestNotGaining: a copy promises an end only while the missing bytes shrink.
func TestNotGaining(t *testing.T) {
	inBubble(t, func(t *testing.T, w *fixture) {
		w.empty()
		w.rate = total(w.log.Files()) / 240 // four minutes for all files
		rp := w.repairer(0, 0)
		defer run(rp)()

		time.Sleep(2 * time.Minute)
		if s := rp.FetchStatus(); s.NotGaining || s.Left == 0 {
			t.Errorf("after half the time: %v", s)
		}

		w.refuse(errors.New("unreachable"))
		time.Sleep(2 * gainWindow)
		if s := rp.FetchStatus(); !s.NotGaining || s.Left != 0 {
			t.Errorf("without another node: %v", s)
		}

		w.refuse(nil)
		time.Sleep(10 * time.Minute)
		if s := rp.FetchStatus(); s.NotGaining || s.Missing != 0 {
			t.Errorf("at the end: %v", s)
		}
	})
}

// TestEstimate: 10 bytes arrive per second, while others go missing.
func TestEstimate(t *testing.T) {
	for goMissing, want := range map[int64]time.Duration{0: 100 * time.Second, 5: 300 * time.Second, 10: 0, 20: 0} {
		var recent samples
		var s FetchStatus
		for second := int64(0); second <= 100; second += 10 {
			s = FetchStatus{Counts: Counts{Received: 10 * second}, Missing: 1, MissingBytes: 2000 + (goMissing-10)*second}
			recent = recent.with(time.Unix(second, 0), s)
		}

		recent.estimate(&s)
		if s.Left != want || s.NotGaining != (want == 0) || s.Rate != 10 {
			t.Errorf("if %d bytes go missing per second: got %+v, want %v left", goMissing, s, want)
		}
	}
}

// manyMissing describes n files that don't exist.
func manyMissing(n int) (out []segments.FileMeta) {
	for i := range uint64(n) {
		out = append(out, segments.FileMeta{First: i + 1, Last: i + 1, Hash: segments.Hash{byte(i), byte(i >> 8)}})
	}
	return out
}

// TestChoosingAFileIsCheap checks that Repair doesn't build anything per missing file, each time it starts a fetch.
func TestChoosingAFileIsCheap(t *testing.T) {
	x, missing := &repair{rp: newFixture(t).repairer(0, 0)}, manyMissing(5000)
	n := testing.AllocsPerRun(3, func() {
		x.update(missing)
		x.next(missing)
		x.wait()
	})
	if n > 20 {
		t.Errorf("%v allocations", n)
	}
}

// TestReadersDontWaitForOtherFetches: while all fetches are busy, Repair only starts files that a reader needs.
func TestReadersDontWaitForOtherFetches(t *testing.T) {
	x := &repair{rp: newFixture(t).repairer(0, 0), running: maxFetches}
	missing := manyMissing(10)
	x.update(missing)
	if m, ok := x.next(missing); ok {
		t.Errorf("%s is fetched", m.Name())
	}
	_ = x.rp.ReportMissing(&segments.MissingError{Meta: missing[3]})
	if m, _ := x.next(missing); m != missing[3] || len(x.rp.requests) == 0 {
		t.Errorf("the next file is %s, and Repair got %d signals", m.Name(), len(x.rp.requests))
	}
	x.running += maxUrgent
	if m, ok := x.next(missing); ok {
		t.Errorf("%s is fetched beyond the limit", m.Name())
	}
}

// TestRoomForAFile: a node deletes the files that a missing one replaces only if it has no space for both, another
// node sends the file, and no edit that it has yet to apply can need them.
func TestRoomForAFile(t *testing.T) {
	for name, c := range map[string]struct {
		fits, lags, noSender, activeJob bool
		deletes                         bool
	}{
		"no space":         {deletes: true},
		"enough space":     {fits: true},
		"entries to apply": {lags: true},
		"no sender":        {noSender: true},
		"an active job":    {activeJob: true},
	} {
		inBubble(t, func(t *testing.T, w *fixture) {
			// The node restarts without one store, and with another file for the same seqs.
			store := w.files[0]
			other := store
			other.Hash[0]++
			w.must(w.fsys.Mount().Rename("segments/"+store.Name(), "segments/"+other.Name()))
			w.open()

			rp := w.repairer(0, 0)
			rp.o.Fits = func(int64) bool { return c.fits }
			rp.o.Current = func() bool { return !c.lags }
			rp.o.Jobs = func() (jobs []segments.Seqs) {
				if c.activeJob {
					jobs = append(jobs, store.Seqs())
				}
				return jobs
			}
			if c.noSender {
				w.refuse(errors.New("the peer is down"))
			}

			if err := rp.fetcher.fetch(t.Context(), store, 0); (err != nil) != c.noSender {
				t.Fatalf("%s: the fetch returned %v", name, err)
			}
			if _, err := w.fsys.ReadFile("segments/" + other.Name()); (err != nil) != c.deletes {
				t.Errorf("%s: reading the other file gives %v", name, err)
			}
		})
	}
}
