package recovery

// SetMaxBuckets lets a short stream have buckets of several seqs. It returns the previous limit.
func SetMaxBuckets(n uint64) (old uint64) {
	old, maxBuckets = maxBuckets, n
	return old
}
