package topic

import (
	"slices"
	"strings"
)

// Selection applies filters to the topics of a table for one reader, and caches the result for each topic. It is not safe
// for concurrent use, but another goroutine may add topics to the table.
type Selection struct {
	table   *Table
	filters *Filters
	results []*results // pages, indexed by id/resultsPerPage; a page is nil until it is needed

	partitions []uint32 // ids of the partitions that may have matching topics, ascending
	seen       uint32   // how many of the table's partitions have been checked
	missing    []string // partitions that appear in the filters but don't exist yet

	named []uint32 // see Named
}

// results is a page of cached match results, two bits per topic. 0 means that the topic wasn't checked yet.
type results [resultsPerPage / 4]byte

const (
	resultsPerPage = 2048
	matching       = 1
	other          = 2
)

// NewSelection returns a selection of the topics that f matches.
func NewSelection(t *Table, f *Filters) *Selection {
	return &Selection{table: t, filters: f, missing: f.partitions}
}

// Match reports whether a filter matches the topic with this id.
func (s *Selection) Match(id uint32) bool {
	if s.filters.all {
		return true
	}
	page := int(id / resultsPerPage)
	if page >= len(s.results) {
		s.results = append(s.results, make([]*results, page+1-len(s.results))...)
	}
	if s.results[page] == nil {
		s.results[page] = new(results)
	}
	at, shift := &s.results[page][id%resultsPerPage/4], id%4*2
	result := *at >> shift & 3
	if result == 0 {
		result = other
		if s.filters.Match(s.table.Name(id)) {
			result = matching
		}
		*at |= result << shift
	}
	return result == matching
}

// All reports whether every topic matches.
func (s *Selection) All() bool { return s.filters.all }

// Named returns the ids of the selected topics, so that a reader can compare ids instead of calling Match. ok is false if a
// filter has a wildcard or if the number of filters exceeds limit. Topics that don't exist yet are left out. The slice is
// valid until the next call.
func (s *Selection) Named(limit int) (ids []uint32, ok bool) {
	names := s.filters.canonical
	if len(names) > limit {
		return nil, false
	}
	if len(s.named) == len(names) {
		return s.named, true
	}
	s.named = s.named[:0]
	for _, name := range names {
		if strings.Contains(name, star) {
			return nil, false
		}
		if id, ok := s.table.Lookup(name); ok {
			s.named = append(s.named, id)
		}
	}
	return s.named, true
}

// Partitions returns the ids of all partitions that may have a matching topic, in ascending order.
// The slice is valid until the next call.
//
// A reader must load the head of the stream (the newest seq) before it calls Partitions. The result is then complete for
// all messages up to that head, because a partition is added to the table before its first message is appended.
func (s *Selection) Partitions() []uint32 {
	n := s.table.Partitions()
	if n == s.seen {
		return s.partitions
	}
	if s.filters.anywhere {
		for p := s.seen; p < n; p++ {
			if s.filters.extent(s.table.PartitionName(p)) != nothing {
				s.partitions = append(s.partitions, p)
			}
		}
	} else {
		if _, ok := s.table.LookupPartition(s.table.PartitionName(n - 1)); !ok {
			n-- // the writer is still adding this partition, so the next call must look again
		}
		s.findMissing()
	}
	s.seen = n
	return s.partitions
}

// findMissing looks for partitions that didn't exist at the last call.
func (s *Selection) findMissing() {
	var missing []string
	for _, name := range s.missing {
		if p, ok := s.table.LookupPartition(name); ok {
			s.partitions = append(s.partitions, p)
		} else {
			missing = append(missing, name)
		}
	}
	s.missing = missing
	slices.Sort(s.partitions)
}

// PartitionCovered reports whether all topics of a partition match, including topics that don't exist yet.
func (s *Selection) PartitionCovered(p uint32) bool {
	return s.filters.all || s.filters.extent(s.table.PartitionName(p)) == everything
}

// Reaches reports whether the filters can match the given topic or any topic below it.
func (s *Selection) Reaches(name string) bool {
	return name == "" || s.filters.all || s.filters.root.extent(name, false) != nothing
}
