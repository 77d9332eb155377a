package retention

import "slices"

// Replacing returns a record with one more deletion, which stands for points that must not show their names any more.
// The ends say where the messages of forgotten topics ended, and become masked notices. The unused trim points have no
// topic any more, so only their seqs matter. The stream ends at the given seq.
func (d *Deletions) Replacing(ends, unused []TrimPoint, at uint64) *Deletions {
	next := d.copy()
	next.count++
	for _, p := range slices.Concat(ends, unused) {
		next.before = max(next.before, p.Seq)
	}
	next.notices = slices.Clone(next.notices)
	for _, p := range ends {
		n := &Notice{Number: next.count, Filter: mask(p.Filter), First: 1, Last: p.Seq - 1, At: at}
		next.notices = append(next.notices, n)
	}
	next.notices = Widen(next.notices)
	return &next
}
