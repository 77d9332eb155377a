package format

// A reader restores the order of the stream in memory, and a slow reader needs that memory for long. If each block of a
// row group spanned all its 16 MiB, 100 readers of everything would hold 1.6 GiB, or decode each block several times.
//
// So the writer divides the seqs of a row group into equal parts, called slices, and ends a block with its slice. The
// blocks of a topic stay side by side, so that they still take one read of the disk. With two slices:
//
//	stream:  a1 b2 a3 b4 | b5 a6 b7 a8
//	blocks:  [a1 a3] [a6 a8] [b2 b4] [b5 b7]
//
// The reader of everything decodes the first and the third block, and needs memory for four messages instead of eight.
// The projection has slices too. A reader of 1,000 accounts then needs one block of each at a time, and not the whole
// history of each.
//
// Small blocks compress badly, so a topic with few bytes has fewer slices. Their number is a power of two, which makes
// the coarser slices end where finer ones do.

// RowGroupSlices is the number of slices in a row group.
const RowGroupSlices = 4

// blockRule says how large the blocks are. Like the constants of projection.go, its values decide the content of files,
// so changing one needs a feature level.
type blockRule struct {
	// A shared block is large enough with sharedBytes in sharedRecords. The topics that share blocks need that much in
	// each of sharedSlices. See sharing.go.
	sharedBytes, sharedRecords, sharedSlices int
	// An average slice has at least sliceBytes in sliceRecords, and there are at most mostSlices.
	sliceBytes, sliceRecords, mostSlices int
}

var (
	// Smaller slices would make the files of many equally busy topics larger, and publishing slower.
	rowGroupRule = blockRule{
		sharedBytes: 4 << 10, sharedRecords: 16, sharedSlices: RowGroupSlices,
		sliceBytes: 6 << 10, sliceRecords: 2, mostSlices: RowGroupSlices,
	}
	// The projection serves readers of few topics. Its topics have few neighbours in a block, and few blocks.
	projectionRule = blockRule{
		sharedBytes: 2 << 10, sharedRecords: 16, sharedSlices: 1,
		sliceBytes: 8 << 10, sliceRecords: 4, mostSlices: 1 << 10,
	}
)

// slices returns the number of slices for a set of topics that has so many bytes and records.
func (r blockRule) slices(shared bool, bytes, records int) int {
	sliceBytes := r.sliceBytes
	if shared && r.sharedSlices > 1 { // the set was chosen to have that many slices
		sliceBytes = r.sharedBytes
	}

	n := 1
	for n < r.mostSlices && bytes >= 2*n*sliceBytes && records >= 2*n*r.sliceRecords {
		n *= 2
	}
	return n
}

// interval is a range of seqs. Both ends belong to it.
type interval struct{ first, last uint64 }

// sliceEnd divides the interval into n slices, and returns the last seq of the one that has a seq.
func (in interval) sliceEnd(seq uint64, n int) uint64 {
	seqs, slices := in.last-in.first+1, uint64(n)
	number := (seq - in.first) * slices / seqs
	return in.first + ((number+1)*seqs-1)/slices
}
