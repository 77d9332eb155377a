package verify

// deletionCounts holds values of api.Frame.DeletionCount; see Position.Deletions.
type deletionCounts struct {
	latest uint64 // from the last frame
	start  uint64 // the last frame has reported no gap before this seq
	passed uint64 // from the last frame whose gaps at its start the subscriber has passed
}

// countDeletions begins a frame.
func (v *Verifier) countDeletions(count uint64) {
	d := &v.gaps.deletions
	start := max(v.scanned, v.after)
	if start > d.start && start > v.after {
		d.passed = d.latest
	}
	d.latest, d.start = count, start
}

// reportDeletion records a gap for topics that were deleted on request, and whose messages had the seqs first to last.
// A subscription that asks for what the cluster keeps misses nothing if it hasn't reached these topics.
//
// A deleted topic loses all its messages, and its next message has no predecessor. So unlike a trim point, a deletion
// needs no span.
func (v *Verifier) reportDeletion(filter string, first, last uint64) {
	if first > v.scanned && last <= v.historyEnd {
		return
	}
	at := max(v.scanned, v.after, first-1)
	after := at
	if v.onlyValues() {
		at, after, last = v.scanned, max(v.start, first-1), min(last, v.until)
	}
	for _, s := range v.gaps.spans { // as in reportForgotten
		if overlap(s.Filter, filter) {
			after = min(after, s.From)
		}
	}
	if after < v.until {
		gap := Expired{Topic: filter, After: after, Last: last, Forgotten: true, Deleted: true}
		v.gaps.found = append(v.gaps.found, Gap{at, gap})
	}
}
