package recovery

import (
	"math/bits"
	"sync"

	"chorale/internal/jump"
	"chorale/internal/topic"
)

// maxBucketsPerValue and minBuckets determine the size of valueSet.buckets. Tests lower them.
var maxBucketsPerValue, minBuckets uint64 = 32, 16 << 10

const (
	// zonePage is the number of topics in a page of valueSet.zones.
	zonePage = 4096
	// maxIntervals limits how many intervals of seqs nextInterval returns in total. The cursor reads each without
	// skipping. That costs a read and a response, so very short distances between values aren't worth skipping.
	maxIntervals = 16 << 10
	// maxListed is the number of topics up to which a set lists its values.
	maxListed = 2048
)

// valueSet says which messages in the seqs (start, end] are values. A topic's value is its last message up to end.
// The set implements segments.Wanted, so that a read of the latest values can skip everything else.
//
// A reader asks about many more messages than there are values. Calling seqOf for each message would cause a cache miss
// each time. So the set has two small summaries, buckets and zones, that rule out most messages without that call.
type valueSet struct {
	start, end uint64
	jumps      jump.List              // their seqs take no room in buckets and zones
	seqOf      func(id uint32) uint64 // returns the seq of a topic's value

	// The stream is divided into buckets of 1<<bucketShift seqs. A bucket's bit is set if the bucket contains a value.
	buckets     []uint64
	bucketShift int
	// The stream is also divided into zones of 1<<zoneShift seqs, numbered from 1 to at most 255. For each
	// topic, the pages hold the number of the zone that contains its value, or 0 if it has no value. A page is
	// nil if it has only zeros.
	zones     []*[zonePage]uint8
	zoneShift int

	from, to uint64 // the last result of nextInterval

	// A small set also lists its values, so that a reader searches each range only for the topics that end there.
	nameOf func(id uint32) string // if it isn't nil, add extends the list
	list   []namedValue
	mu     sync.Mutex                   // guards topics
	topics map[[2]uint64]*topic.Filters // the results of Topics
}

type namedValue struct {
	seq  uint64
	name string
}

// newValueSet returns an empty set for about n values, whose topic IDs are below idLimit.
func newValueSet(start, end uint64, jumps jump.List, n int, idLimit uint32, seqOf func(id uint32) uint64) *valueSet {
	shiftFor := func(parts uint64) int { return bits.Len64(jumps.Count(start, end-1) / parts) }
	s := &valueSet{
		start: start, end: end, jumps: jumps, seqOf: seqOf,
		zones: make([]*[zonePage]uint8, idLimit/zonePage+1), zoneShift: shiftFor(255),
	}
	s.bucketShift = shiftFor(max(uint64(n)*maxBucketsPerValue, minBuckets))
	s.buckets = make([]uint64, s.bucket(end)/64+1)
	return s
}

func (s *valueSet) bucket(seq uint64) uint64 { return s.jumps.Count(s.start, seq-1) >> s.bucketShift }

func (s *valueSet) zone(seq uint64) uint8 {
	return uint8(s.jumps.Count(s.start, seq-1)>>s.zoneShift) + 1
}

// add adds a topic's value. It ignores a seq outside (start, end].
func (s *valueSet) add(id uint32, seq uint64) {
	if seq <= s.start || seq > s.end {
		return
	}

	b := s.bucket(seq)
	page := &s.zones[id/zonePage]
	s.buckets[b/64] |= 1 << (b % 64)
	if *page == nil {
		*page = new([zonePage]uint8)
	}
	(*page)[id%zonePage] = s.zone(seq)

	if s.nameOf != nil {
		s.list = append(s.list, namedValue{seq, s.nameOf(id)})
	}
}

// zoneOf returns the zone of a topic's value, or 0 if the topic has none.
func (s *valueSet) zoneOf(id uint32) uint8 {
	if p := int(id / zonePage); p < len(s.zones) && s.zones[p] != nil {
		return s.zones[p][id%zonePage]
	}
	return 0
}

// Has reports whether the message with this topic and seq is a value.
func (s *valueSet) Has(id uint32, seq uint64) bool {
	if seq <= s.start || seq > s.end {
		return false
	}

	b := s.bucket(seq)
	bucketHasValue := s.buckets[b/64]>>(b%64)&1 != 0
	oneSeqPerBucket := s.bucketShift == 0
	return bucketHasValue && (oneSeqPerBucket || (s.zoneOf(id) == s.zone(seq) && s.seqOf(id) == seq))
}

// Within returns the seq of a topic's value, if that is in [first, last].
func (s *valueSet) Within(id uint32, first, last uint64) (seq uint64, ok bool) {
	if first, last = max(first, s.start+1), min(last, s.end); first > last {
		return 0, false
	}
	if zone := s.zoneOf(id); zone < s.zone(first) || zone > s.zone(last) {
		return 0, false
	}
	seq = s.seqOf(id)
	return seq, first <= seq && seq <= last
}

// Overlaps reports whether a value may have a seq in [first, last].
func (s *valueSet) Overlaps(first, last uint64) bool {
	first = max(first, s.start+1)
	last = min(last, s.end)
	return first <= last && s.skip(first-1) < last
}

// Topics returns filters for the topics whose values are in [first, last]. It returns nil if the set has no list.
func (s *valueSet) Topics(first, last uint64) *topic.Filters {
	s.mu.Lock()
	defer s.mu.Unlock()
	f, known := s.topics[[2]uint64{first, last}]
	if known || s.list == nil {
		return f
	}

	var names []string
	for _, v := range s.list {
		if first <= v.seq && v.seq <= last {
			names = append(names, v.name)
		}
	}
	if len(names) > 0 {
		f, _ = topic.ParseFilters(names...) // not each name is a valid filter; the reader then uses its own
	}
	if s.topics == nil {
		s.topics = make(map[[2]uint64]*topic.Filters)
	}
	s.topics[[2]uint64{first, last}] = f
	return f
}

// nextInterval returns the next seqs after pos that are worth reading: (from, to]. There is no value in (pos, from].
// If no values are left, both results are s.end. Don't add values after the first call.
func (s *valueSet) nextInterval(pos uint64) (from, to uint64) {
	if pos < s.from || pos >= s.to {
		minSkip := max(1<<s.bucketShift, s.jumps.Count(s.start, s.end)/maxIntervals+1)
		s.from = s.skip(pos)
		s.to = s.from
		for next := s.from; s.to < s.end && s.jumps.Count(s.to, next) < minSkip; next = s.skip(s.to) {
			s.to = min(s.jumps.Forward(next, minSkip), s.end)
		}
	}
	return max(pos, s.from), s.to
}

// skip advances pos over empty buckets. It returns the last seq that it skipped, pos if it skipped none, or
// s.end if no value is left.
func (s *valueSet) skip(pos uint64) uint64 {
	for b := s.bucket(pos + 1); b/64 < uint64(len(s.buckets)); b = b&^63 + 64 {
		if word := s.buckets[b/64] >> (b % 64); word != 0 {
			return max(pos, s.jumps.Forward(s.start, (b+uint64(bits.TrailingZeros64(word)))<<s.bucketShift))
		}
	}
	return s.end
}
