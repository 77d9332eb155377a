package tip

import (
	"unsafe"

	"chorale/tip/memory"
	"chorale/tip/radix"
)

// The costs of a scan and of the indexes in nanoseconds, measured with `chorale bench tip`. Only their ratios matter.
const (
	costScan      = 3.1   // a record that is scanned
	costScanByte  = 0.018 // a byte of it
	costCopyByte  = 0.050 // a byte that is copied
	costBreak     = 23    // the end of a run of selected records, which the CPU mispredicts
	costBreakByte = 0.077 // reduces costBreak for each byte of a record, since the CPU waits for memory meanwhile

	costEntry     = 1.5   // an index entry that is read
	costBlock     = 420   // the next index block
	costFetch     = 15    // a record that was found by an index
	costFetchByte = 0.035 // a byte of it
	costVisit     = 18    // a partition, in each window
	costFind      = 150   // the first entry in a partition's index
)

const (
	// A window should have windowWanted selected messages, whose positions fit into the CPU caches. With
	// many partitions it should have more: windowVisit for each partition.
	windowWanted = 8192
	windowVisit  = 8
	windowGrowth = 8       // the next window is at most this much longer or shorter
	maxWindow    = 1 << 31 // so that positions in a window have 32 bits

	// settled is the number of messages in a window at which its density replaces the earlier estimate.
	settled = 4096
	// nearlyAll is the density above which a scan is always cheaper.
	nearlyAll = 0.95
	// maxEstimated is about how many partitions an estimate looks at.
	maxEstimated = 4096
	// unknown is the density before the first estimate.
	unknown = -1
)

// plan is a reader's estimate for the next messages. The reader chooses between a scan and the indexes for each window, so a
// wrong estimate only affects one window.
type plan struct {
	density float64 // selected messages, as a share of all
	looked  float64 // index entries to read for each message; at least density
	window  float64 // length of the next window in units; 0 means a chunk
	wanted  float64 // selected messages that the window should have
}

// saw updates the density.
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

// indexed decides whether to use the indexes for the next window. head and end are the seq and position
// of the head.
func (r *Reader) indexed(head, end uint64) bool {
	p, ids := &r.plan, r.sel.Partitions()
	messages, partitions := float64(head-r.scanned), float64(len(ids))
	stride := float64(end-r.at) * unitBytes / messages
	p.wanted = max(windowWanted, windowVisit*partitions)
	if p.density != unknown {
		return r.method == Indexed || r.method == Planned && r.cheaper(messages, partitions, stride)
	}
	if r.method == Planned && messages*costScan < partitions*costVisit {
		return false
	}
	r.estimate(ids, head)
	// If only a part of the partitions is selected, the density may be much lower. The first window
	// will tell, and reading entries is cheap.
	index := r.cheaper(messages, partitions, stride) || len(ids) > 0 && !r.sel.PartitionCovered(ids[len(ids)/2])
	if p.density > 0 {
		p.resize(p.wanted / p.density * stride / unitBytes)
	}
	return r.method == Indexed || r.method == Planned && index
}

// cheaper reports whether the indexes cost less than a scan. stride is the average size of a record.
func (r *Reader) cheaper(messages, partitions, stride float64) bool {
	p := &r.plan
	if p.density > nearlyAll {
		return false
	}
	visit := costVisit * (1 + messages*p.density/p.wanted)
	if r.gathered != r.at {
		visit += costFind
	}
	blockSize := r.gen.index.pool.sizes.of(int(p.looked * messages / partitions))
	entry := costEntry + costBlock/float64(blockSize)
	breaks := p.density * (1 - p.density) * max(costBreak-costBreakByte*stride, 0)
	index := partitions*visit + messages*(p.looked*entry+p.density*(costFetch+costFetchByte*stride))
	return index < messages*(costScan+costScanByte*stride+p.density*costCopyByte*stride+breaks)
}

// estimate sets the density from the sizes of the partitions' indexes, as if all their topics were
// selected.
func (r *Reader) estimate(ids []uint32, head uint64) {
	x := &r.gen.index
	step := 1 + len(ids)/maxEstimated
	for i := 0; i < len(ids); i += step {
		memory.Prefetch(unsafe.Pointer(x.partition(ids[i])))
	}
	for i := 0; i < len(ids); i += step {
		if p := x.partition(ids[i]); p != nil {
			memory.Prefetch(unsafe.Pointer(p.newest.Load()))
			memory.Prefetch(unsafe.Pointer(p.oldest.Load()))
		}
	}
	messages, evicted := 0, r.gen.firstPosition.Load() > 0
	for i := 0; i < len(ids); i += step {
		if p := x.partition(ids[i]); p != nil {
			messages += p.estimate(evicted)
		}
	}
	all := head + 1 - min(r.gen.firstSeq.Load(), head)
	r.plan.looked = min(float64(messages*step)/float64(all), 1)
	r.plan.density = r.plan.looked
}
