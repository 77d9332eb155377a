package recovery

import "time"

// SetBuckets lets a short stream have n buckets of several seqs. Call the result to undo that.
func SetBuckets(n uint64) (undo func()) {
	perValue, least := maxBucketsPerValue, minBuckets
	maxBucketsPerValue, minBuckets = 0, n
	return func() { maxBucketsPerValue, minBuckets = perValue, least }
}

// SetLastSlack lets FindLast give up a part of a short stream. It returns the previous value.
func SetLastSlack(n uint64) (old uint64) {
	old, lastSlack = lastSlack, n
	return old
}

// SetMinEmptyRange lets cursors skip the empty ranges of a short stream. It returns the previous value.
func SetMinEmptyRange(n uint64) (old uint64) {
	old, minEmptyRange = minEmptyRange, n
	return old
}

// SetFanOutBytes lets a fan-out read as small a part of a short stream as of a real one. It returns the previous value.
func SetFanOutBytes(n int) (old int) {
	old, fanOutBytes = fanOutBytes, n
	return old
}

// SetPassBytes scales the accounts of shared scans, and the node's allowance, to a short stream. It returns the
// previous value.
func SetPassBytes(n int64) (old int64) {
	old, passBytes = passBytes, n
	return old
}

// SparePasses returns the most that a node's allowance gives in some time, as a multiple of passBytes.
func SparePasses(d time.Duration) float64 { return maxSpare + sparePerSecond*d.Seconds() }

// SpendAllowance leaves the node nothing to spare, for ever.
func (all *SharedScans) SpendAllowance() { all.spare.spent = 1e18 }
