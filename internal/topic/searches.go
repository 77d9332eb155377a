package topic

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"sync"
)

// searches lets the selections of one view share the work of finding their topics.
//
// The problem: 1,000 clients of a subtree with 30,000 topics restart together. Each checks 20,000 names while it
// catches up, which is too few to pay for a search of its own. Together they check 20 million.
//
// So equal selections pool the lookups that they are willing to spend. The one with which the pool gets large enough
// searches, and the others take its result.
//
// No search can narrow down orders/*/failed, because it must visit each order. With 100,000 topics, the selections
// therefore pool 100,000 lookups, and then one of them checks all names. Later ones check only the names that are new.
//
// The zero value is ready, and is safe for concurrent use.
type searches struct {
	mu    sync.Mutex
	byKey map[searchKey]sharedSearch
	ids   int // in all results
}

// If there are more searches, or more ids in their results, all are dropped. The busy ones soon come back.
const maxSearches, maxSharedIDs = 4096, 1 << 20

// maxPooledIDs limits how many ids a selection collects for the others.
const maxPooledIDs = maxSharedIDs / 4

// idsPerLookup is about how many ids a selection takes from a result in the time of looking up one name.
const idsPerLookup = 32

// searchKey is a hash of a set of filters, whose text can take megabytes.
type searchKey [sha256.Size]byte

func (f *Filters) searchKey() searchKey {
	h := sha256.New()
	fmt.Fprintln(h, f.slot.Number, f.slot.Count, f.slot.KeyLevels, f.slot.union)
	for _, filter := range f.canonical {
		fmt.Fprint(h, len(filter), ":", filter)
	}
	return searchKey(h.Sum(nil))
}

type sharedSearch struct {
	result  matches // never modified
	offered int     // lookups that selections have offered since the last search
	failed  int     // the limit of the last search that gave up
	saved   int     // lookups that selections have offered for checking all names that the result doesn't cover
}

func (s *searches) load(key searchKey) sharedSearch {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byKey[key]
}

// store may overwrite what another selection has just stored. That only wastes its work.
func (s *searches) store(key searchKey, search sharedSearch) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.ids += len(search.result.ids) - len(s.byKey[key].result.ids)
	if s.byKey == nil || len(s.byKey) >= maxSearches || s.ids > maxSharedIDs {
		s.byKey = map[searchKey]sharedSearch{}
		s.ids = len(search.result.ids)
	}
	s.byKey[key] = search
}

// search returns all selected topics, in a list that the caller owns. On average, it takes the time of about limit
// lookups. If that isn't enough, the result hasn't begun.
func (s *Selection) search(limit int) (found matches) {
	d, key := &s.view.topics, s.filters.searchKey()
	shared := s.view.searches.load(key)

	if len(shared.result.ids) > limit*idsPerLookup {
		return found
	}

	from, to, _ := shared.result.unchecked(d)
	unchecked := int(to - from)
	nearlyCurrent := shared.result.begun && unchecked <= limit
	if !nearlyCurrent {
		// A search can spend all that was offered. Doubling its limit after each failure keeps the attempts few.
		shared.offered += limit
		most := max(limit, min(d.searchLimit(), maxPooledIDs))
		if pooled := min(shared.offered, most); pooled >= min(2*shared.failed, most) {
			found.begin(d, s.filters, MaxLevels, pooled, s.matchesName)
			shared.offered = 0
			shared.failed = pooled
		}
	}

	// A single selection checks names as it meets them, which takes less memory than knowing all its topics.
	shared.saved += limit
	s.offered += limit
	paidBySeveral := shared.saved >= unchecked && shared.saved > s.offered
	if !found.begun && (nearlyCurrent || paidBySeveral) {
		found = s.extend(shared.result, max(limit, maxPooledIDs))
		shared.saved = 0
	}

	if found.begun {
		shared = sharedSearch{result: found.clone()}
	}
	s.view.searches.store(key, shared)
	return found
}

// extend checks all names that m doesn't cover, and returns a copy of m that includes the matching ones. If those are
// more than room, the result hasn't begun.
func (s *Selection) extend(m matches, room int) matches {
	m = m.clone()
	m.update(&s.view.topics, func(id uint32) bool {
		if room < 0 || !s.matchesName(id) {
			return false
		}
		room--
		return true
	})

	if room < 0 {
		return matches{}
	}
	return m
}

func (m matches) clone() matches {
	m.ids = slices.Clone(m.ids)
	return m
}
