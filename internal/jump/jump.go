// Package jump counts messages in a stream whose seqs have jumped ahead. They do that when a restore or the recovery of
// a majority makes a new cluster. The difference of two seqs is then no longer a number of messages.
// The jump keeps the new cluster from reusing the seqs of lost messages, which clients may have seen.
//
// For example, after a jump from 100 to 1000, the next message has seq 1001. The seqs (90, 1010] are then 20 messages.
package jump

// Jump is the seqs (After, Last], which no message of the stream has ever had. An earlier cluster may have given them
// to messages that are lost.
type Jump struct {
	After uint64 `json:"after,omitzero"`
	Last  uint64 `json:"last,omitzero"`
}

// List has all jumps of a stream, oldest first. It never changes in the life of a cluster, and is usually empty.
type List []Jump

// Count returns how many of the seqs (after, last] belong to messages, including deleted ones.
func (l List) Count(after, last uint64) uint64 { return l.rank(max(after, last)) - l.rank(after) }

// Forward returns the seq of the nth message after a seq. If n is 0, it returns that seq.
func (l List) Forward(seq, n uint64) uint64 { return max(seq, l.seq(l.rank(seq)+n)) }

// Back returns the lowest position from which there are at most n messages up to a seq.
func (l List) Back(seq, n uint64) uint64 { return l.seq(max(l.rank(seq), n) - n) }

// Around returns the jump that a position lies within. Such a position is from an earlier cluster. The two ends of a
// jump don't count, because the stream has ended at each of them.
func (l List) Around(position uint64) (_ Jump, ok bool) {
	for _, j := range l {
		if j.After < position && position < j.Last {
			return j, true
		}
	}
	return Jump{}, false
}

// rank returns the number of messages up to a seq.
func (l List) rank(seq uint64) uint64 {
	rank := seq
	for _, j := range l {
		rank -= min(seq, j.Last) - min(seq, j.After)
	}
	return rank
}

// seq returns the lowest seq that has a rank.
func (l List) seq(rank uint64) uint64 {
	seq := rank
	for _, j := range l {
		if seq > j.After {
			seq += j.Last - j.After
		}
	}
	return seq
}

// sent is an api.Jump. The interface keeps the protocol out of the packages that store messages.
type sent interface {
	GetAfterSeq() uint64
	GetLastSeq() uint64
}

// ListOf returns the jumps that a node has sent.
func ListOf[J sent](jumps []J) (l List) {
	for _, j := range jumps {
		l = append(l, Jump{j.GetAfterSeq(), j.GetLastSeq()})
	}
	return l
}
