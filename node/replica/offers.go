package replica

import (
	"slices"
	"sync"

	"chorale/membership/voters"

	"github.com/hashicorp/raft"
)

// A file enters the manifest only when a majority has exactly its bytes. Each node builds its own files, but another
// version of the program may compress the same messages differently. During an upgrade, no majority might agree. So
// the leader offers its files in its health requests. A follower whose bytes differ copies them, and reports that in
// its answers. offerFor is the leader's side, and answerOffer the follower's.

// maxOffered limits the segments, and the stores, in one health request.
const maxOffered = 64

// offerFor returns the files that this leader wants a node to have. Stores can be many, so it offers them only if the
// node has built the same content with other bytes, and only the next ones.
func (r *Replica) offerFor(id raft.ServerID) (o voters.Offer) {
	if !r.raft.IsElected() {
		return o
	}

	proposals := r.history.Proposals()
	o.Segments = proposals[:min(len(proposals), maxOffered)]

	job, _ := r.fsm.Job()
	built := r.builds.Result(job.Index)
	if built.Job == 0 {
		return o
	}

	// A sum covers the bytes of the job's stores. The content doesn't depend on their compression.
	h, sum := r.voters.Reports()[id], built.Sum()
	if h.Job != job.Index || h.JobSum == sum || h.JobContent != built.Content() {
		return o
	}

	o.Job, o.JobSum = job.Index, sum
	if h.Copied.JobSum == sum {
		o.From = min(h.Copied.Count, len(built.Files))
	}
	o.Stores = built.Files[o.From:min(o.From+maxOffered, len(built.Files))]
	return o
}

// answerOffer lets this node copy the offered files that it needs, and adds to h which of them it has.
func (r *Replica) answerOffer(leader raft.ServerID, o voters.Offer, h *voters.Health) {
	r.files.Offer(leader, slices.Concat(o.Segments, o.Stores))

	for i, m := range o.Segments {
		if r.history.HasCopy(m) {
			h.Built = append(h.Built, m.Hash)
		} else if err := r.files.CopyFailure(m); err != nil && i == 0 {
			h.Uncopied = err.Error()
		}
	}

	if o.Job != 0 && o.Job == h.Job {
		h.Copied = r.countStores(o)
	}
}

// storeCount remembers how many offered stores this node has. The leader's Offer.From can't be trusted for that,
// because this node may have restarted since its last report.
type storeCount struct {
	mu     sync.Mutex
	job    uint64 // log index of the compaction job that copied is about
	copied voters.CopiedStores
}

// countStores moves the count past the offered stores that this node has built with the same bytes, or has copied.
func (r *Replica) countStores(o voters.Offer) voters.CopiedStores {
	built := r.builds.Result(o.Job)
	if built.Job != o.Job || built.Failed != nil {
		return voters.CopiedStores{}
	}

	r.stores.mu.Lock()
	defer r.stores.mu.Unlock()
	c := &r.stores.copied
	if r.stores.job != o.Job || c.JobSum != o.JobSum {
		r.stores.job = o.Job
		*c = voters.CopiedStores{JobSum: o.JobSum}
	}

	c.Failed = false
	for o.From <= c.Count && c.Count < min(o.From+len(o.Stores), len(built.Files)) {
		m, own := o.Stores[c.Count-o.From], built.Files[c.Count]
		if m != own && !r.history.HasCopy(m) {
			c.Failed = !m.SameContent(own) || r.files.CopyFailure(m) != nil
			break
		}
		c.Count++
	}
	c.Done = c.Count == len(built.Files)
	return *c
}
