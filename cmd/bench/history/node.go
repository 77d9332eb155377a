package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/jepsen/procs"

	"github.com/prometheus/procfs"
	"google.golang.org/protobuf/proto"
)

const (
	pollEvery = 100 * time.Millisecond
	// calmPolls is how many polls in a row must show an idle node. One isn't enough: between two jobs, or while the
	// node writes its last memtables, the status shows no work.
	calmPolls = 5
	// Compaction counts as stuck if it has a backlog but no job for stuckAfter, or if stuckJobs jobs change no file.
	stuckAfter = time.Minute
	stuckJobs  = 3
	// newestBytes is the end of the history that compaction needn't have reached.
	newestBytes = 2 << 30
)

// node is the process under test, with a client.
type node struct {
	*procs.Node
	client *client.Client
	lowest uint64        // the least resident memory that usage has seen
	start  time.Duration // from the start of the process until it was ready
}

func (n *node) stop() {
	if n.client != nil {
		n.client.Close()
		n.client = nil
	}
	n.Stop()
}

// restart waits until the node is ready. It also waits for the warm-up of the tip, whose reads would otherwise count as
// those of a recovery.
func (n *node) restart(ctx context.Context) (err error) {
	n.stop()
	begin := time.Now()
	if err := n.Start(); err != nil {
		return err
	}
	if err := n.AwaitReady(ctx, 0); err != nil {
		return err
	}
	n.start = time.Since(begin)

	n.client, err = procs.Dial(n.Node)
	if err != nil {
		return err
	}
	return n.await(ctx, func(s *api.GetStatusResponse, _ usage) bool { return s.GetTip().GetFillFromSeq() == 0 })
}

func (n *node) status(ctx context.Context) (*api.GetStatusResponse, error) {
	return admin.New(n.client).Status(ctx, n.API)
}

// await polls until idle has returned true calmPolls times in a row. idle also gets the usage since the previous poll.
func (n *node) await(ctx context.Context, idle func(*api.GetStatusResponse, usage) bool) error {
	before, err := n.usage()
	if err != nil {
		return err
	}

	for calm := 0; calm < calmPolls; {
		if !wait.Sleep(ctx, pollEvery) {
			return ctx.Err()
		}
		s, err := n.status(ctx)
		if err != nil {
			return err
		}
		now, err := n.usage()
		if err != nil {
			return err
		}

		calm++
		if !idle(s, now.since(before)) {
			calm = 0
		}
		before = now
	}
	return nil
}

// settle waits until compaction has nothing to do, or is stuck, and no files move to the object store. It returns the
// backlog that is left.
func (n *node) settle(ctx context.Context) (backlog uint64, err error) {
	last := &api.HistoryStatus{}
	changed := time.Now()
	logged := time.Now()
	jobs := 0
	var requests uint64

	err = n.await(ctx, func(s *api.GetStatusResponse, used usage) bool {
		h := s.History
		if time.Since(logged) > 10*time.Second {
			log.Printf("waiting for compaction: backlog %d, %d segments, %d stores", h.Backlog, h.Segments, h.Stores)
			logged = time.Now()
		}

		if h.Bytes != last.Bytes {
			jobs = 0
		}
		if h.Job != 0 && h.Job != last.Job {
			jobs++
		}

		same := proto.Equal(h, last)
		if last = h; !same {
			changed = time.Now()
		}

		noJobStarts := h.Job == 0 && time.Since(changed) > stuckAfter
		stuck := jobs > stuckJobs || noJobStarts
		moving := s.GetObjectStore().GetRequests() != requests
		requests = s.GetObjectStore().GetRequests()
		idle := same && !moving && h.Job == 0 && h.Backlog == 0 && used.written < 1<<20
		return stuck || idle
	})
	return last.Backlog, err
}

// watchBacklog polls the backlog of compaction until stop is called, which returns the largest one.
func (n *node) watchBacklog(ctx context.Context) (stop func() uint64) {
	var largest uint64
	stopPolling := every(time.Second, func() {
		if s, err := n.status(ctx); err == nil { // the publisher reports a node that has failed
			largest = max(largest, s.GetHistory().GetBacklog())
		}
	})
	return func() uint64 {
		stopPolling()
		return largest
	}
}

// layout describes the data files.
func (n *node) layout(ctx context.Context) (layout, error) {
	report, err := admin.New(n.client).VerifyFiles(ctx, false)
	if err != nil {
		return layout{}, fmt.Errorf("list the data files: %w", err)
	}
	files := report.Files
	return layoutOf(files, newestBytes), nil
}

// layoutOf summarizes the files of a manifest. A range is old if it ends before the newest bytes.
func layoutOf(files []*api.FileCheck, newest uint64) layout {
	l := layout{Files: len(files)}
	// Visit the ranges from the newest to the oldest. The files of a range have the same first seq.
	for end := len(files); end > 0; {
		start := end
		old := l.Bytes >= newest
		for ; start > 0 && files[start-1].FirstSeq == files[end-1].FirstSeq; start-- {
			l.Bytes += files[start-1].Bytes
		}

		messages := files[start].LastSeq - files[start].FirstSeq + 1
		split := uint64(0)
		if end-start > 1 {
			l.Runs++
			split = messages
		}
		l.InStores += split
		if old {
			l.Old += messages
			l.OldInStores += split
		}
		end = start
	}
	return l
}

// dropPageCache removes the data files from the page cache. They are synced, so the kernel can drop all their pages.
func (n *node) dropPageCache() error {
	dir := disk.OS(filepath.Join(n.Dir, "segments"))
	entries, err := dir.List(".")
	for _, e := range entries {
		if f, err := dir.Open(e.Name()); err == nil { // the node may have deleted the file
			disk.Forget(f)
			f.Close()
		}
	}
	return err
}

// usage is what the node's process has used.
type usage struct {
	cpu                 float64 // seconds
	read, disk, written uint64  // bytes: returned by read calls, read from the disk, and written to it
	peak, resident      uint64  // bytes of memory: since resetPeak, and now
}

func (u usage) since(before usage) usage {
	u.cpu -= before.cpu
	u.read -= before.read
	u.disk -= before.disk
	u.written -= before.written
	return u
}

func (n *node) usage() (usage, error) {
	p, err := procfs.NewProc(n.PID())
	if err != nil {
		return usage{}, fmt.Errorf("the benchmark needs a running node and the /proc of Linux: %w", err)
	}
	stat, err := p.Stat()
	if err != nil {
		return usage{}, err
	}
	io, err := p.IO()
	if err != nil {
		return usage{}, err
	}
	status, err := p.NewStatus()
	n.lowest = min(n.lowest, status.VmRSS)
	return usage{stat.CPUTime(), io.RChar, io.ReadBytes, io.WriteBytes, status.VmHWM, status.VmRSS}, err
}

// resetPeak starts a new measurement of peak memory, and returns the usage so far.
func (n *node) resetPeak() (usage, error) {
	// The value 5 tells Linux to reset the peak of the resident memory.
	if err := os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", n.PID()), []byte("5"), 0); err != nil {
		return usage{}, fmt.Errorf("the benchmark needs a running node and the /proc of Linux: %w", err)
	}
	return n.usage()
}
