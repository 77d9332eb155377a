package topic

// The topic limit must bound the memory of a node, but a name can have 10 bytes or 1,000. So the limit also covers the
// bytes of all names: it allows NameBytesPerTopic for each topic, on average.
//
// For example, a limit of 1,000,000 allows a million names of up to 64 bytes, or about 65,000 names of 1,000 bytes.
// The state machine decides with these constants, so they must be the same on all nodes.
const (
	// NameBytesPerTopic is how many bytes of names count as one topic.
	NameBytesPerTopic = 64
	// partitionBytes is what a partition counts besides its own copy of the name. Most of that is its index in the tip.
	partitionBytes = 160
	// freeNameBytes fit into any node. They don't count, so a small limit is simply a number of topics.
	freeNameBytes = 1 << 20
)

// Usage says how much of the topic limit some topics use.
type Usage struct {
	Topics    int64
	NameBytes int64 // of the topics and of their partitions, plus a fixed amount per partition
}

// Counted returns the number to compare with the topic limit. It is more than u.Topics if the names are long.
func (u Usage) Counted() int64 {
	return max(u.Topics, (u.NameBytes-freeNameBytes+NameBytesPerTopic-1)/NameBytesPerTopic)
}

// With returns the usage with one more topic. newPartition says whether it is the first of its partition.
func (u Usage) With(name string, newPartition bool) Usage {
	u.Topics++
	u.NameBytes += int64(len(name))
	if newPartition {
		u.NameBytes += int64(len(Partition(name)) + partitionBytes)
	}
	return u
}

// WithLargest returns the highest usage that n more topics can cause.
func (u Usage) WithLargest(n int) Usage {
	return Usage{u.Topics + int64(n), u.NameBytes + int64(n)*(2*MaxBytes+partitionBytes)}
}

// Usage returns the usage of all topics. It is exact unless the writer is adding one.
func (v *View) Usage() Usage {
	partitions := v.partitions.bytes.Load() + int64(v.partitions.count.Load())*partitionBytes
	return Usage{int64(v.topics.count.Load()), v.NameBytes() + partitions}
}

// NameBytes returns the total length of the names of all topics, without their partitions.
func (v *View) NameBytes() int64 { return v.topics.bytes.Load() }
