package voters

import (
	"context"
	"slices"
	"time"

	"chorale/internal/wait"
	"chorale/segments"

	"github.com/hashicorp/raft"
)

// Raft replicates messages, but each node builds its own data files from them. Once the manifest lists a file, the log
// entries or older files with its messages can be deleted. So this file makes the leader wait until a majority of the
// voters has the new file. Otherwise the loss of one disk could lose acknowledged messages.

// hurryPause is the pause between rounds of health requests while WithMajority is waiting.
const hurryPause = 100 * time.Millisecond

// Offer describes files that the leader has built and wants to add to the manifest. A node that has built the same
// content with another compressor copies them, and then counts toward their majority.
type Offer struct {
	Segments []segments.FileMeta
	// Stores are some outputs of a compaction job, from number From on. JobSum is the leader's Health.JobSum.
	Stores []segments.FileMeta
	From   int
	Job    uint64
	JobSum segments.Hash
}

// CopiedStores says how far a node has come with the offered stores of its last job.
type CopiedStores struct {
	JobSum segments.Hash // of the offer
	Count  int           // the node has the stores before this number
	Done   bool          // it has all
	Failed bool          // it can't copy the next one
}

// CountBuilt returns how many of the given segments the node has built or copied. It stops counting at the first
// missing segment.
func (h Health) CountBuilt(files []segments.FileMeta) int {
	lacks := slices.IndexFunc(files, func(f segments.FileMeta) bool { return !slices.Contains(h.Built, f.Hash) })
	if lacks < 0 {
		return len(files)
	}
	return lacks
}

// CountJob returns 1 if the node has finished the compaction job and has the stores with the given checksums. It
// returns -1 if the job failed on the node or produced other content, or if the node can't copy the stores. Otherwise
// it returns 0.
func (h Health) CountJob(job uint64, sum, content segments.Hash) int {
	switch {
	case h.Job != job:
		return 0
	case h.JobSum == sum, h.Copied.JobSum == sum && h.Copied.Done:
		return 1
	case h.JobContent != content, h.Copied.JobSum == sum && h.Copied.Failed:
		return -1
	}
	return 0
}

// WithMajority lets the leader add new files to the manifest only when a majority of the voters has them. It waits
// until a majority has at least one of the files. It then calls onMajority with n, the number of files that a majority
// has.
//
// countFiles returns how many of the files one voter has, or a negative number if that voter can't build them. If too
// many voters fail, n is negative too. No member joins or leaves while onMajority is running.
func (vs *Voters) WithMajority(ctx context.Context, countFiles func(Health) int, onMajority func(n int) error) error {
	for {
		unlock, err := vs.lock(ctx)
		if err != nil {
			return err
		}

		// Take the channel before the reports, so that no round of health requests is missed in between.
		vs.mu.Lock()
		asked := vs.asked
		vs.mu.Unlock()
		if n := vs.view().majorityHas(countFiles); n != 0 {
			defer unlock()
			return onMajority(n)
		}
		unlock()

		vs.hurry.Notify()
		if !wait.For(ctx, asked) {
			return ctx.Err()
		}
	}
}

// majorityHas returns how many of the files a majority of the voters has, according to their latest reports. A
// voter that will be removed or demoted counts as having no files, because it may leave at any time.
func (v view) majorityHas(countFiles func(Health) int) int {
	var counts []int
	for _, s := range v.servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		n := 0
		if v.excluded(s) == "" {
			n = countFiles(v.reports[s.ID].Health)
		}
		counts = append(counts, n)
	}
	return majorityOf(counts)
}

// majorityOf returns the highest n such that more than half of the counts are at least n.
// For example, it returns 3 for the counts 5, 3 and 0.
func majorityOf(counts []int) int {
	if len(counts) == 0 {
		return 0
	}
	slices.Sort(counts)
	return counts[(len(counts)-1)/2]
}
