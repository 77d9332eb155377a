package leader

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"chorale/internal/disk"
	"chorale/internal/wait"
	"chorale/node/consensus"
	"chorale/node/replica/leader/expiry"
	"chorale/node/status/failure"

	"github.com/hashicorp/raft"
)

// This file is the backpressure of full disks. The leader refuses messages while the disks still have a reserve,
// because freeing space needs space too: retention works through entries of the log. This file finds out whether the
// disks are full, and raftfsm/reserve.go says which entries are then refused.

const (
	diskCheck = 500 * time.Millisecond
	// handOverWait is the pause before a leader with a full disk tries to hand over leadership again.
	handOverWait = 10 * time.Second
)

// fullError returns the error for batches that are refused because these nodes are low on space.
func fullError(nodes []string) error {
	return fmt.Errorf("%w: the cluster takes no new messages because %w (%s): "+
		"free space there, or delete old messages with chorale retention set; "+
		"see docs/how-to/runbooks/full-disk.md",
		failure.ErrUnavailable, consensus.ErrDisksFull, strings.Join(nodes, "; "))
}

func describe(id raft.ServerID, s disk.SpaceStatus) string { return fmt.Sprintf("node %s: %v", id, s) }

// CheckDisks refuses an entry if this leader or too many other voters have no space for it. It is the function for
// consensus.Options.CheckDisks.
func (d *Duties) CheckDisks(bytes int) error {
	return d.checkDisks(d.Space.Admit(int64(bytes) + consensus.EntryPadding))
}

// FullDisks returns the error that CheckDisks has for any entry, or nil.
func (d *Duties) FullDisks() error { return d.checkDisks(d.Space.Status()) }

func (d *Duties) checkDisks(own disk.SpaceStatus) error {
	if err := d.full.Load(); err != nil {
		return *err
	}
	if own.Low {
		return fullError([]string{describe(d.ID, own)})
	}
	return nil
}

// watchDisks makes CheckDisks refuse entries if the voters with free space are not a majority. If a
// majority has space but the leader's disk is full, watchDisks transfers leadership.
func (d *Duties) watchDisks(ctx context.Context) {
	defer d.full.Store(nil)

	var tried time.Time
	var attempts int
	for wait.Sleep(ctx, diskCheck) {
		var low []string         // describes the voters that are low on space
		var able []raft.ServerID // the voters that answer and have space
		voters := 0
		reports := d.Voters.Reports()
		for _, s := range d.Voters.Raft.Servers() {
			if s.Suffrage != raft.Voter {
				continue
			}
			voters++
			report := reports[s.ID]
			status := report.Disk
			if s.ID == d.ID {
				status = d.Space.Status()
			}
			switch {
			case status.Low:
				low = append(low, describe(s.ID, status))
			case s.ID == d.ID || report.Fresh(time.Now()):
				able = append(able, s.ID)
			}
		}

		// If voters are only silent, the disks are not to blame.
		if len(able) <= voters/2 {
			if len(low) > 0 {
				err := fullError(low)
				d.full.Store(&err)
			} else {
				d.full.Store(nil)
			}
			continue
		}

		d.full.Store(nil)
		if d.Space.Status().Low && time.Since(tried) > handOverWait {
			// The nodes take turns, because one with free space may still be unable to lead.
			d.handOver(ctx, able[attempts%len(able)])
			tried = time.Now()
			attempts++
		}
	}
}

// handOver offers the leadership to a node. Raft refuses all entries meanwhile, so the caller must pause between
// attempts.
func (d *Duties) handOver(ctx context.Context, to raft.ServerID) {
	d.Log.Warn("handing over leadership because the disk is nearly full", "to", to)
	if _, err := d.Voters.Transfer(ctx, to); err != nil && ctx.Err() == nil {
		d.Log.Warn("handing over leadership failed", "to", to, "error", err)
	}
}

// missingBytes returns how much space the nodes must free until publishing resumes, or 0 if it hasn't stopped. That is
// the least amount with which a majority of the voters has enough.
func (d *Duties) missingBytes() int64 {
	var missing []int64
	reports := d.Voters.Reports()
	for _, s := range d.Voters.Raft.Servers() {
		if s.ID == d.ID {
			missing = append(missing, d.Space.Status().Missing())
		} else if s.Suffrage == raft.Voter {
			missing = append(missing, reports[s.ID].Disk.Missing())
		}
	}

	if len(missing) == 0 {
		return 0
	}
	slices.Sort(missing)
	return missing[len(missing)/2]
}

// spaceWarning judges what a policy frees. Less than leastBytes is worth no warning, unless the disks are full.
func spaceWarning(r expiry.Relief, missingBytes, leastBytes int64) string {
	const mib = 1 << 20
	switch {
	case r.FreedBytes == 0 && r.WaitReason != "":
		return "this limit deletes messages, but frees no disk space, because " + r.WaitReason
	case r.FreedBytes < missingBytes:
		remedy := "choose a lower limit, or another subtree"
		if r.WaitReason != "" {
			remedy = "then " + r.WaitReason
		}
		return fmt.Sprintf("this limit frees only about %.1f MiB of disk space, but publishing needs %.1f MiB to resume: %s",
			float64(r.FreedBytes)/mib, float64(missingBytes)/mib, remedy)
	case r.FreedBytes == 0 && r.HiddenBytes >= leastBytes:
		return "this limit frees no disk space yet, because the deleted messages share their files with many others: " +
			"the space is freed when more of them have expired, or when the disks get full"
	}
	return ""
}
