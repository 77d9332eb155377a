package repair

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"sort"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/node/status/failure"
	"chorale/segments"
)

// Old files may go unread for months, so damage could reach all copies before a reader notices it. This file looks for
// damage while another node still has an intact copy. Scrub slowly reads everything, Watch only compares names and
// sizes, and Checks verifies on request.

const (
	// minScrubRate is in bytes per second.
	minScrubRate = 1 << 20
	// scrubRetry is the pause after a shortage, such as too many open files.
	scrubRetry = 10 * time.Minute
	// saveEvery is how often the state is saved. A crash loses at most this much work.
	saveEvery = 30 * time.Second
	// listEvery is how often Watch lists the files.
	listEvery = time.Minute
	scrubFile = "scrub.json"

	// Repairer.Checks reads checkRate bytes per second. It ends a page after pageFiles files, or when pageTime has passed.
	checkRate = 64 << 20
	pageFiles = 4096
	pageTime  = time.Second
)

// Damage describes a file that was damaged or absent.
type Damage struct {
	File string
	Time time.Time
	Why  string
}

// ScrubState is saved in scrubFile, so that the scrub resumes after a restart.
type ScrubState struct {
	// Round is when the current round began. The round continues after the file that starts at seq LastSeq and
	// has the hash LastHash.
	Round    time.Time
	LastSeq  uint64
	LastHash segments.Hash
	Bad      int64 // files ever found damaged or absent
	LastBad  Damage
}

// ScrubStatus is the progress of the scrub.
type ScrubStatus struct {
	ScrubState
	Every         time.Duration // 0 if scrubbing is off
	Bytes, Intact int64         // bytes and files found undamaged since the node started
	Due           int           // files that the current round has not read yet
}

// Scrub reads all files once per Options.ScrubEvery, until ctx ends. Each pass is called a round. Damaged files are
// marked as missing, so Repair replaces them. An error means that the disk has failed.
func (rp *Repairer) Scrub(ctx context.Context) (err error) {
	wait.For(ctx, rp.o.CaughtUp)
	if rp.o.ScrubEvery <= 0 || ctx.Err() != nil {
		return nil
	}

	rp.loadScrub()
	defer func() { err = errors.Join(err, rp.saveScrub()) }()
	for saved := time.Now(); ctx.Err() == nil; {
		files := rp.o.History.Files()
		s := rp.scrubState()
		left := filesAfter(files, s.LastSeq, s.LastHash[:])
		if len(left) == 0 {
			if wait.Sleep(ctx, min(time.Until(s.Round.Add(rp.o.ScrubEvery)), rp.o.ScrubEvery)) {
				rp.changeScrub(func(s *ScrubStatus) { s.Round, s.LastSeq, s.LastHash = time.Now(), 0, segments.Hash{} })
			}
			continue
		}

		next := left[0].FileMeta
		err := rp.verify(ctx, next, disk.NewLimiter(rp.scrubRate(files)))
		switch {
		case err == nil || errors.Is(err, segments.ErrCorrupt) || errors.Is(err, segments.ErrNotHere):
		case ctx.Err() != nil:
			return nil
		case disk.IsShortage(err):
			rp.o.Log.Warn("a file could not be verified", "file", next.Name(), "error", err, "retry in", scrubRetry)
			wait.Sleep(ctx, min(scrubRetry, rp.o.ScrubEvery/10))
			continue
		default:
			rp.o.Log.Error("a file could not be verified: check its permissions", "file", next.Name(), "error", err)
		}

		rp.changeScrub(func(s *ScrubStatus) { s.LastSeq, s.LastHash = next.First, next.Hash })
		if time.Since(saved) >= saveEvery {
			if err := rp.saveScrub(); err != nil {
				return err
			}
			saved = time.Now()
		}
	}
	return nil
}

// Watch runs until ctx ends and finds files that another program has deleted or truncated. The scrub would find them
// too, but it can take a week, and the other nodes may have lost their copies by then.
func (rp *Repairer) Watch(ctx context.Context) error {
	for wait.Sleep(ctx, listEvery) {
		rp.List(ctx)
	}
	return nil
}

// List marks the files as missing that were deleted or have a wrong size.
func (rp *Repairer) List(ctx context.Context) {
	var last Check
	for more := true; more && ctx.Err() == nil; {
		var page []Check
		if page, more, _ = rp.Checks(ctx, last.First, last.Hash[:], OnlySizes); more { // the scrub reports errors
			last = page[len(page)-1]
		}
	}
}

// filesAfter returns the files that follow a given file, which is identified by its first seq and its hash.
func filesAfter(files []segments.FileState, seq uint64, hash []byte) []segments.FileState {
	start := slices.IndexFunc(files, func(f segments.FileState) bool { return bytes.Equal(f.Hash[:], hash) }) + 1
	if start == 0 { // at the beginning, or the file has been replaced
		start = sort.Search(len(files), func(i int) bool { return files[i].First > seq })
	}
	return files[start:]
}

func (rp *Repairer) scrubState() ScrubState {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	return rp.scrub.ScrubState
}

func (rp *Repairer) changeScrub(edit func(*ScrubStatus)) {
	rp.mu.Lock()
	defer rp.mu.Unlock()
	edit(&rp.scrub)
}

// scrubRate returns how many bytes per second the scrub reads. By default, a round takes half of ScrubEvery.
func (rp *Repairer) scrubRate(files []segments.FileState) int64 {
	if rp.o.ScrubRate > 0 {
		return rp.o.ScrubRate
	}
	var bytes int64
	for _, f := range files {
		if f.Here {
			bytes += f.Bytes
		}
	}
	return max(minScrubRate, int64(2*float64(bytes)/rp.o.ScrubEvery.Seconds()))
}

// Verify reads a file at full speed. If the file is damaged, Repair replaces it.
func (rp *Repairer) Verify(ctx context.Context, meta segments.FileMeta) error {
	return rp.verify(ctx, meta, disk.NewLimiter(0))
}

// verify reads a file and records the result. The errors are those of segments.History.Verify.
func (rp *Repairer) verify(ctx context.Context, meta segments.FileMeta, limit disk.Limiter) error {
	err := rp.o.History.Verify(meta, func(n int64) error { return limit.Wait(ctx, n) })
	rp.changeScrub(func(s *ScrubStatus) {
		if err == nil {
			s.Intact++
			s.Bytes += meta.Bytes
		} else if errors.Is(err, segments.ErrCorrupt) {
			s.Bad++
			s.LastBad = Damage{File: meta.Name(), Time: time.Now(), Why: err.Error()}
		}
	})
	return err
}

// ScrubStatus returns the progress of the current round, and the damage that was found.
func (rp *Repairer) ScrubStatus() ScrubStatus {
	rp.mu.Lock()
	s := rp.scrub
	rp.mu.Unlock()
	s.Every = rp.o.ScrubEvery
	if s.Every > 0 {
		s.Due = len(filesAfter(rp.o.History.Files(), s.LastSeq, s.LastHash[:]))
	}
	return s
}

// loadScrub loads the saved state. If no state was saved, a new round begins.
func (rp *Repairer) loadScrub() {
	s := ScrubState{Round: time.Now()}
	err := disk.ReadFile(rp.o.Root, scrubFile, func(r io.Reader) error { return json.NewDecoder(r).Decode(&s) })
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		rp.o.Log.Warn("verifying all files again, because the time of the last check is unknown", "file", scrubFile, "error",
			err)
	}
	rp.changeScrub(func(status *ScrubStatus) { status.ScrubState = s })
}

// saveScrub only logs most errors, because the node can do without the file. It returns a failed sync, which must stop
// the node: other files in the same directory, such as its identity, might no longer become durable.
func (rp *Repairer) saveScrub() error {
	err := disk.WriteFile(rp.o.Root, ".", scrubFile, func(w io.Writer) error {
		return json.NewEncoder(w).Encode(rp.scrubState())
	})
	if err != nil && !disk.IsFailedSync(err) {
		rp.o.Log.Warn("the state of the scrub could not be saved", "file", scrubFile, "error", err)
		return nil
	}
	return err
}

// Check is the result of checking this node's copy of a file in the manifest.
type Check struct {
	segments.FileState
	Bad      error // the damage that this check found
	Verified bool  // the file is cold, and its object is intact
}

// Depth says which files Checks reads.
type Depth int

// Each depth includes the earlier ones.
const (
	OnlySizes  Depth = iota // those whose size is wrong
	LocalFiles              // all that are on this node
	AllFiles                // also the cold ones, from the object store
)

// Checks verifies one page of the manifest's files, and reports whether more pages follow. The page starts after the
// file with the given first seq and hash. Damaged local files are marked as missing, so Repair replaces them.
func (rp *Repairer) Checks(
	ctx context.Context, afterSeq uint64, afterHash []byte, depth Depth,
) (page []Check, more bool, err error) {
	entries, err := rp.o.Root.List(rp.o.Dir)
	if err != nil {
		return nil, false, fmt.Errorf("list the data files: %w", err)
	}
	infos := make(map[string]fs.FileInfo, len(entries))
	for _, e := range entries {
		infos[e.Name()] = e
	}

	limit := disk.NewLimiter(checkRate)
	begin := time.Now()
	for _, f := range filesAfter(rp.o.History.Files(), afterSeq, afterHash) {
		if len(page) == pageFiles || (len(page) > 0 && time.Since(begin) > pageTime) {
			return page, true, nil
		}

		c := Check{FileState: f}
		e := infos[f.Name()]
		suspect := e == nil || (e.Size() != f.Bytes && e.Mode()&fs.ModeSymlink == 0) // a link has its own size
		if f.Here && (depth >= LocalFiles || suspect) {
			err := rp.verify(ctx, f.FileMeta, limit)
			if errors.Is(err, segments.ErrCorrupt) {
				c.Bad = err
			} else if err != nil && !errors.Is(err, segments.ErrNotHere) { // ErrNotHere: still in memory, or just replaced
				return page, false, err
			}
		}
		if f.Cold && depth == AllFiles {
			if err := rp.checkObject(ctx, &c); err != nil {
				return page, false, err
			}
		}
		page = append(page, c)
	}
	return page, false, nil
}

// checkObject reads a cold file. An error means that it is unknown whether the file is intact.
func (rp *Repairer) checkObject(ctx context.Context, c *Check) error {
	switch err := rp.o.History.VerifyObject(ctx, c.FileMeta); {
	case err == nil:
		c.Verified = true
	case errors.Is(err, segments.ErrCorrupt):
		c.Bad = err
	case !errors.Is(err, segments.ErrNotHere):
		return fmt.Errorf("%w: the cold file %s can't be read from the object store: %v",
			failure.ErrUnavailable, c.Name(), err)
	}
	return nil
}
