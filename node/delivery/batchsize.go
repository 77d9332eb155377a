package delivery

import "math/bits"

// This file decides how many bytes of messages a frame of a subscription has.

const (
	defaultBatchBytes = 256 << 10
	// MinBatchBytes is the smallest batch that a subscription can ask for.
	MinBatchBytes = 4 << 10
	maxBatchBytes = 4 << 20
	// The batches of all recoveries share crowdBytes, but each may have crowdBatchBytes. A stalled client keeps two
	// batches and their topic names in memory. A recovery that waits for its first turn has none, and doesn't count.
	// Otherwise each client of a crowd would get its few messages in several frames.
	crowdBytes, crowdBatchBytes = 16 << 20, 16 << 10
)

func batchBytes(requested uint32) int {
	if requested == 0 {
		return defaultBatchBytes
	}
	return int(min(max(requested, MinBatchBytes), maxBatchBytes))
}

// crowdedBatchBytes lowers the size of a batch if many subscriptions are catching up. The lower sizes are powers of
// two, as those of api.Buffers are.
func crowdedBatchBytes(size int, recovering int64) int {
	share := crowdBytes >> bits.Len64(uint64(max(recovering-1, 0)))
	return min(size, max(share, crowdBatchBytes))
}
