package tip

import (
	"slices"
	"unsafe"

	"chorale/internal/memory"
	"chorale/tip/radix"
)

// This file is a reader's query planner. A reader goes through the ring in steps, called windows. For each, it can scan
// all records, or look up its own in the indexes of the selected partitions. A scan wins if most messages are selected,
// and the indexes win if few are. Chains, which link the records of one topic, win for a few topics of a crowded
// partition. All methods return the same messages, so a wrong choice only costs time.
//
// The planner is for the messages that no filter index covers, such as those from before a subscription began.

// The costs of scanning and of index reads, in nanoseconds, measured with `chorale bench tip`. Only
// their ratios matter.
const (
	costScan     = 3.1   // scanning a record
	costScanByte = 0.018 // scanning a byte
	costCopyByte = 0.050 // copying a byte
	costBreak    = 23    // the mispredicted branch at the end of a run of selected records
	// subtracted from costBreak per byte of a record: with large records, memory latency hides the misprediction
	costBreakByte = 0.077

	costEntry     = 1.5   // reading an index entry
	costBlock     = 420   // moving to the next index block
	costFetch     = 15    // fetching a record that an index points to
	costFetchByte = 0.035 // fetching a byte of such a record
	costVisit     = 18    // visiting a partition, once per window
	costFind      = 150   // finding the reader's position in a partition's index
)

const (
	// Following a link of a chain, and looking up a name, take about as long as testing this many index entries.
	entriesPerLink, entriesPerLookup = 32, 8
	// Listing a partition and opening its index takes about as long as scanning this many records.
	recordsPerPartition = 32
	// minChained is the number of index entries below which a reader doesn't try the chains.
	minChained = 2048
	// maxLinks limits the memory of a window that comes from chains, and the work before its first message.
	maxLinks = 8 * windowWanted
)

const (
	// A reader sizes each window to hold about windowWanted selected messages, so that their positions fit into the CPU
	// caches. With many selected partitions, the target is higher: max(windowWanted, windowVisit*partitions).
	windowWanted = 8192
	windowVisit  = 8
	windowGrowth = 8       // the length changes by at most this factor from one window to the next
	maxWindow    = 1 << 31 // so that positions in a window have 32 bits

	// If a window has at least this many messages, its measured density (see plan) replaces the earlier estimate.
	settled = 4096
	// nearlyAll is the density above which a scan is always cheaper.
	nearlyAll = 0.95
	// maxEstimated limits how many partitions Reader.estimate samples.
	maxEstimated = 4096
	// unknown is the density before the first estimate.
	unknown = -1
)

// plan holds a reader's estimates about the upcoming messages. The reader chooses between a scan and the indexes for
// each window, so a wrong estimate only affects one window.
type plan struct {
	density float64 // fraction of all messages that are selected
	looked  float64 // index entries to read per message of the stream; looked >= density
	window  float64 // length of the next window in 8-byte units; 0 means one chunk
	wanted  float64 // target number of selected messages per window
}

// want sets the target size of a window that is gathered from so many indexes.
func (p *plan) want(indexes int) { p.wanted = float64(max(windowWanted, windowVisit*indexes)) }

// saw updates the density estimate. The arguments are the number of messages that the reader has just moved past, and
// how many of those were selected.
func (p *plan) saw(messages, wanted int) {
	density := float64(wanted) / float64(max(messages, 1))
	if p.density != unknown {
		density = p.density + (density-p.density)*min(float64(messages)/settled, 1)
	}
	p.density = density
}

// searched updates the plan after the indexes were read for a window.
func (p *plan) searched(units uint64, messages, entries, wanted int) {
	p.saw(messages, wanted)
	if messages >= settled {
		p.looked = float64(entries) / float64(messages)
	}

	growth := p.wanted / float64(max(wanted, 1))
	p.resize(float64(units) * min(max(growth, 1.0/windowGrowth), windowGrowth))
}

// resize sets the length of the next window. Windows slightly longer than radix.TwoDigits aren't
// worthwhile, because sorting them takes another pass.
func (p *plan) resize(units float64) {
	p.window = min(units, maxWindow)
	if units > radix.TwoDigits && units < 4*radix.TwoDigits {
		p.window = radix.TwoDigits
	}
}

// tooManyPartitions reports whether listing the selected partitions would take longer than a scan up to the seq head.
//
// For example, orders/*/failed reaches a partition for each of 100,000 orders. A reader that has missed 200,000
// messages must not visit them all. It follows the chains of the few failed orders if it can find those, or else scans.
func (r *Reader) tooManyPartitions(head uint64) bool {
	return r.method == Planned && !r.sel.CanListPartitions(int(head-r.scanned)/recordsPerPartition)
}

// indexed decides whether to use the indexes for the next window. head is the newest seq, and end is
// the position after it.
func (r *Reader) indexed(head, end uint64) bool {
	p := &r.plan
	ids := r.sel.Partitions()
	messages, partitions := float64(head-r.scanned), float64(len(ids))
	stride := float64(end-r.at) * unitBytes / messages
	p.want(len(ids))

	forced := r.method == Indexed || r.method == Chained
	if p.density != unknown {
		return forced || (r.method == Planned && r.cheaper(messages, partitions, stride))
	}

	// There is no estimate yet. Making one visits the partitions, which isn't worth it for a few messages.
	if r.method == Planned && messages*costScan < partitions*costVisit {
		return false
	}
	r.estimate(ids, head)
	// The estimate is too high if the reader wants only some topics of its partitions. In that case, try the indexes
	// anyway: reading entries is cheap, and the first window reveals the real density.
	index := r.cheaper(messages, partitions, stride) || (len(ids) > 0 && !r.sel.PartitionCovered(ids[len(ids)/2]))
	if p.density > 0 {
		p.resize(p.wanted / p.density * stride / unitBytes)
	}
	return forced || (r.method == Planned && index)
}

// chainBudget returns about how many entries of the cursors' indexes the chains would save, or 0 if the reader
// shouldn't try them.
func (r *Reader) chainBudget(head uint64) int {
	hasOtherTopics := slices.ContainsFunc(r.cursors, func(c cursor) bool { return !c.covered })
	switch {
	case r.method == Indexed || !hasOtherTopics:
		return 0
	case r.method == Chained:
		return maxLinks * entriesPerLink
	}
	return int(r.plan.looked * float64(head-r.scanned))
}

// cheaper reports whether the indexes cost less than a scan. stride is the average size of a record.
func (r *Reader) cheaper(messages, partitions, stride float64) bool {
	p := &r.plan
	if p.density > nearlyAll {
		return false
	}

	visit := costVisit * (1 + messages*p.density/p.wanted)
	if r.gathered != r.at { // the cursors aren't where the reader is
		visit += costFind
	}
	blockSize := r.gen.pool.sizes.of(int(p.looked * messages / partitions))
	entry := costEntry + costBlock/float64(blockSize)
	breaks := p.density * (1 - p.density) * max(costBreak-costBreakByte*stride, 0)

	index := partitions*visit + messages*(p.looked*entry+p.density*(costFetch+costFetchByte*stride))
	scan := messages * (costScan + costScanByte*stride + p.density*costCopyByte*stride + breaks)
	return index < scan
}

// estimate computes a first density from the sizes of the partition indexes. It assumes that all
// their topics are selected.
func (r *Reader) estimate(ids []uint32, head uint64) {
	x := &r.gen.index
	step := 1 + len(ids)/maxEstimated

	// Prefetch one level of pointers at a time, so that the cache misses of all partitions overlap.
	for i := 0; i < len(ids); i += step {
		memory.Prefetch(unsafe.Pointer(x.partition(ids[i])))
	}
	for i := 0; i < len(ids); i += step {
		if p := x.partition(ids[i]); p != nil {
			memory.Prefetch(unsafe.Pointer(p.newest.Load()))
			memory.Prefetch(unsafe.Pointer(p.oldest.Load()))
		}
	}

	messages := 0
	evicted := r.gen.firstPosition.Load() > 0
	for i := 0; i < len(ids); i += step {
		if p := x.partition(ids[i]); p != nil {
			messages += p.estimate(evicted)
		}
	}

	all := head + 1 - min(r.gen.firstSeq.Load(), head)
	r.plan.looked = min(float64(messages*step)/float64(all), 1)
	r.plan.density = r.plan.looked
}
