package message

import "bytes"

// CheckpointHeader marks a checkpoint: a message with which a program records how far it has copied from elsewhere.
// The value ends with the name of the message's topic. So the output of a program that passes on the headers of its
// input doesn't count as one.
const CheckpointHeader = "chorale-checkpoint"

// IsCheckpoint reports whether a record in a batch is a checkpoint of a topic: it has the CheckpointHeader, and a
// condition on the topic's last seq. An exported or mirrored checkpoint lacks the condition.
func (r Record) IsCheckpoint(topic []byte) (marked bool) {
	if _, conditional := r.Expected(); !conditional {
		return false
	}

	r.EachHeader(func(key string, value []byte) bool {
		marked = key == CheckpointHeader && bytes.HasSuffix(value, topic)
		return !marked
	})
	return marked
}
