package topic

import (
	"slices"

	"chorale/internal/idmap"
)

// A stored message has only the id of its topic, but a reader's filters match names. This file answers the three
// questions that a reader has about ids, and caches each answer:
//
//	Match(id)     Is this message wanted?       for a reader that scans all messages
//	Topics()      Which topics are wanted?      for a reader that uses the index of each topic
//	Partitions()  Which partitions have some?   likewise; a partition is all topics with the same first two levels
//
// There are two ways to find an answer. A check compares one name with the filters. A search finds all matching topics
// at once, by a binary search in the sorted names. A search is cheap for a small subtree, but not for a large one, or
// for a filter like */failed, and nobody knows that in advance. So each search has a budget, counted in lookups of a
// name, and gives up when that is spent. The next search gets at least twice the budget, as in exponential backoff, so
// all failures together cost at most twice as much as the last one.
//
// For example, a reader of shop/7/** scans the messages of a million topics, of which 600 match. Match checks each
// topic that it meets. After 256 checks it searches with a budget of 256, and after 512 with 512. Both searches give
// up. The one after 1,024 checks finds all 600. From then on, Match checks only the topics that are created later.

// Selection tells one reader which topic ids match its filters. It belongs to one View of the table, because an id can
// mean another topic in the next view.
//
// It is not safe for concurrent use, but another goroutine may add topics to the table.
type Selection struct {
	view    *View
	filters *Filters

	// The cache of Match. When it is full, it is emptied, and these fields start again from zero.
	results     idmap.Cache[*results] // pages, by id/resultsPerPage
	checked     int                   // how many names Match has checked
	searchPages int                   // how many pages a search has filled; they don't count toward the soft limit
	// A search has put all matching topics with lower ids than this into results, so Match needn't check the others.
	completeBelow uint32
	bloom         *bloomFilter // has the topics that this search has found, unless completeBelow is 0

	// The cache of Topics.
	topics            matches // the last result, which the next call extends
	failedTopicBudget int     // of the last search that gave up

	// The cache of Partitions.
	partitions      matches  // those that may have matching topics
	missing         []string // partitions that appear in the filters but don't exist yet
	partitionBudget int      // of the last search by CanListPartitions

	// Selections with equal filters pool their budgets; see searches. This is how many lookups this one has added.
	offered int
}

// results is a page of cached match results, two bits per topic. 0 means that the topic wasn't checked yet, and
// the other values are the constants matching and other.
type results [resultsPerPage / 4]byte

const (
	resultsPerPage = 512
	matching       = 1
	other          = 2
)

// bloomFilter is a Bloom filter of topic ids with one bit each. A reader that scans many messages for a few hundred
// topics rejects nearly all of them here, which is several times faster than finding their pages.
type bloomFilter [bloomBits / 8]byte

const bloomBits = 8192

func (b *bloomFilter) add(id uint32) { b[id%bloomBits/8] |= 1 << (id % 8) }

func (b *bloomFilter) mayHave(id uint32) bool { return b[id%bloomBits/8]&(1<<(id%8)) != 0 }

// These limit the pages of a selection; see idmap.Limits. They cover 131,072 and 3 million ids, in 40 and 900 KiB.
const softPages, hardPages = 256, 6144

// NewSelection returns a selection of the topics that f matches in the current view of t.
func NewSelection(t *Table, f *Filters) *Selection { return t.View().Select(f) }

// Select returns a selection of the topics that f matches in this view.
func (v *View) Select(f *Filters) *Selection {
	return &Selection{view: v, filters: f, missing: f.partitions}
}

// View returns the view that the selection uses.
func (s *Selection) View() *View { return s.view }

// Bytes returns the memory of what the selection has cached.
func (s *Selection) Bytes() int64 {
	return s.results.Bytes() + int64(s.results.Len()*len(results{})+4*(cap(s.partitions.ids)+cap(s.topics.ids)))
}

// Match reports whether a filter matches the topic with this id. Only "**" matches a free id.
func (s *Selection) Match(id uint32) bool {
	if s.filters.ordinary && !s.view.Reserved(id) {
		return true
	}
	if id < s.completeBelow && !s.bloom.mayHave(id) {
		return false
	}
	if page := s.results.Get(id / resultsPerPage); page != nil {
		if result := (*page)[id%resultsPerPage/4] >> (id % 4 * 2) & 3; result != 0 {
			return result == matching
		}
	}
	return id >= s.completeBelow && s.check(id)
}

// firstSearch is how many names Match checks before it first tries to find all matching topics.
const firstSearch = 256

// check matches the name of a topic, and caches the result. Each time the number of checks has doubled, it spends as
// much work on a search for all matching topics. So the checks cost no more than a few times the selected subtrees.
func (s *Selection) check(id uint32) bool {
	name := s.view.Name(id)
	if name == "" {
		return false // not cached, because a new topic can get this id
	}

	s.checked++
	if s.checked >= firstSearch && s.checked&(s.checked-1) == 0 {
		s.markAll(min(s.checked, s.view.topics.searchLimit()))
	}

	if s.filters.Match(name) {
		s.mark(id, matching)
		return true
	}
	s.mark(id, other)
	return false
}

// markAll caches all matching topics, unless finding them takes more than limit lookups, or they don't fit the cache.
func (s *Selection) markAll(limit int) {
	found := s.search(limit)
	pages := countPages(found.ids)
	if !found.begun || pages+softPages > hardPages {
		return
	}

	// The results replace the cache, so that they are sure to fit.
	s.results.Drop()
	s.searchPages = pages
	s.bloom = new(bloomFilter)
	for _, id := range found.ids {
		s.bloom.add(id)
		s.mark(id, matching)
	}
	s.completeBelow = found.free // no new topic will get a lower id
}

// countPages returns the number of pages that ascending ids need.
func countPages(ids []uint32) (n int) {
	for i, id := range ids {
		if i == 0 || id/resultsPerPage != ids[i-1]/resultsPerPage {
			n++
		}
	}
	return n
}

// mark caches the result for one topic.
func (s *Selection) mark(id uint32, result byte) {
	number := id / resultsPerPage
	if s.results.Get(number) == nil {
		limits := idmap.Limits{Soft: softPages + s.searchPages, Hard: hardPages}
		if dropped := s.results.Add(number, new(results), limits); dropped {
			s.completeBelow, s.checked, s.searchPages = 0, 0, 0
		}
	}

	page := *s.results.Get(number)
	page[id%resultsPerPage/4] |= result << (id % 4 * 2)
}

func (s *Selection) matchesName(id uint32) bool { return s.filters.Match(s.view.Name(id)) }

// lookupsPerFilter is enough to find a small subtree in all sorted lists of a large table.
const lookupsPerFilter = 256

// keptTopics is the length up to which Topics keeps its list, whatever the limit is.
const keptTopics = 4096

// Topics returns the ids of the selected topics in ascending order. It returns false if that takes more than about
// limit lookups, or if Match is cheaper. The slice is valid until the next call. As with Partitions, a reader must load
// the head of the stream first. Like View.Find, Topics may miss forgotten topics.
func (s *Selection) Topics(limit int) (ids []uint32, ok bool) {
	d, m := &s.view.topics, &s.topics
	limit = min(limit, max(d.searchLimit(), quickSearch, lookupsPerFilter*len(s.filters.canonical)))

	if from, to, _ := m.unchecked(d); m.begun && int(to-from) <= limit {
		m.update(d, s.matchesName) // few topics are new since the last call
		ids = m.ids
		if len(ids) > max(limit, keptTopics) { // a new search would give up, too
			*m = matches{}
			s.failedTopicBudget = max(s.failedTopicBudget, limit)
		}
		return ids, true
	}

	if limit < 2*s.failedTopicBudget { // so all searches that give up cost at most twice as much as the last one
		return nil, false
	}

	if s.filters.wildcards {
		*m = s.search(limit)
	} else {
		m.free = d.free.Load()
		m.ids, m.begun = s.view.Find(s.filters, limit)
	}
	if len(m.ids) > max(limit, keptTopics) { // another selection has paid for it, but it would take this one's memory
		*m = matches{}
	}
	if !m.begun {
		s.failedTopicBudget = limit
	}
	return m.ids, m.begun
}

// Partitions returns the ids of all partitions that may have a matching topic, in ascending order.
// The slice is valid until the next call.
//
// A reader must load the head of the stream (the newest seq) before it calls Partitions. The result is then complete
// for all messages up to that head, because a partition is added to the table before its first message is appended.
func (s *Selection) Partitions() []uint32 {
	d, m := &s.view.partitions, &s.partitions
	// With a wildcard in the first two levels, any new partition can match. Otherwise the filters name them all.
	if s.filters.anywhere {
		m.begin(d, s.filters, partitionLevels, d.searchLimit(), s.reachesPartition)
		m.update(d, s.reachesPartition)
	} else if free := d.free.Load(); free != m.free || !m.begun {
		m.free = free
		m.begun = true
		s.findMissing()
	}
	return m.ids
}

func (s *Selection) reachesPartition(p uint32) bool {
	return s.filters.extent(s.view.partitions.name(p)) != nothing
}

// quickSearch is a number of lookups that is too small to matter.
const quickSearch = 1024

// CanListPartitions reports whether the next call of Partitions checks at most limit names. It may first spend about
// as many lookups on a search, which spares Partitions a scan of all names.
func (s *Selection) CanListPartitions(limit int) bool {
	if !s.filters.anywhere {
		return true
	}

	d := &s.view.partitions
	if lookups := max(limit, quickSearch); lookups >= 2*s.partitionBudget { // doubling keeps the failed attempts few
		s.partitionBudget = lookups
		s.partitions.begin(d, s.filters, partitionLevels, min(lookups, d.searchLimit()), s.reachesPartition)
	}

	from, to, _ := s.partitions.unchecked(d)
	return int(to-from) <= limit
}

// findMissing looks for partitions that didn't exist at the last call.
func (s *Selection) findMissing() {
	var missing []string
	for _, name := range s.missing {
		if p, ok := s.view.partitions.lookup(name); ok {
			s.partitions.ids = append(s.partitions.ids, p)
		} else {
			missing = append(missing, name)
		}
	}

	s.missing = missing
	slices.Sort(s.partitions.ids)
}

// matches lists the ids of a dictionary (the topics or the partitions of a view) that meet a condition. A search or a
// scan of all names begins the list. After that, an update checks only the names that were added since.
type matches struct {
	ids   []uint32 // ascending
	begun bool     // the list was complete at the last update
	free  uint32   // the dictionary's lowest free id at that time
}

// unchecked returns the range of ids [from, to) that the next update must check, and the lowest free id. A new name
// always gets the lowest free id. So each name that was added since the last update has an id in [m.free, free).
func (m *matches) unchecked(d *dictionary) (from, to, free uint32) {
	if free = d.free.Load(); m.begun {
		return m.free, free, free
	}
	return 0, d.bound.Load(), free
}

// begin saves the first update a scan of all names, if dictionary.find succeeds with these arguments.
func (m *matches) begin(d *dictionary, f *Filters, levels, limit int, match func(id uint32) bool) {
	if !m.begun {
		m.free = d.free.Load()
		m.ids, m.begun = d.find(f, levels, limit, match)
	}
}

// update adds the matching ids among those that are new since the last update.
func (m *matches) update(d *dictionary, match func(id uint32) bool) {
	from, to, free := m.unchecked(d)
	m.begun = true
	m.free = free

	had := len(m.ids)
	for id := from; id < to; id++ {
		if d.entry(id) != nil && match(id) {
			m.ids = append(m.ids, id)
		}
	}

	// Reused ids can be lower than those in the list, and the range can include ids that the list has already.
	if 0 < had && had < len(m.ids) && m.ids[had] <= m.ids[had-1] {
		slices.Sort(m.ids)
		m.ids = slices.Compact(m.ids)
	}
}

// PartitionCovered reports whether all topics of a partition match, including topics that don't exist yet.
func (s *Selection) PartitionCovered(p uint32) bool {
	return s.filters.extent(s.view.partitions.name(p)) == everything
}

// Filters returns the filters of the selection. Unlike the selection, they are safe for concurrent use.
func (s *Selection) Filters() *Filters { return s.filters }
