package tip

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"chorale/internal/topic"
)

// readAll reads up to the head, and returns the number of messages.
func readAll(t *testing.T, r *Reader) int {
	t.Helper()
	_, p, err := r.Read(nil, 1<<30)
	if err != nil {
		t.Fatal(err)
	}
	return p.Count
}

// TestReadersExamineOnlyWhatTheyDeliver lets a reader catch up and then stay live, while the other branches of its
// partition get 100 or 1,000 times as many messages.
func TestReadersExamineOnlyWhatTheyDeliver(t *testing.T) {
	const commits, accounts = 50, 10
	deep := strings.Repeat("x/", 20)

	for _, shape := range []struct{ name, filter string }{
		{"bank/accounts/%d/%d", "bank/accounts/7/**"},
		{"bank/accounts/%d/%d", "*/accounts/7/*"},
		{"bank/accounts/" + deep + "%d/%d", "bank/accounts/" + deep + "7/**"},
		{"bank/accounts/eu/de/%[2]d/%[1]d", "bank/accounts/*/*/*/7"},
	} {
		for _, branches := range []int{100, 1000} {
			s := watched{New(16 << 20), topic.NewTable()}
			commit := func(number int) {
				names := make([]string, branches)
				for branch := range names {
					names[branch] = fmt.Sprintf(shape.name, branch, number%accounts)
				}
				s.publish(names...)
			}

			for i := range commits {
				commit(i)
			}
			s.topics.Sort(t.Context())

			w, f := s.watch(shape.filter)
			r := s.NewReader(topic.NewSelection(s.topics, f), 0)
			r.Use(w)
			delivered := readAll(t, r)
			for i := range commits {
				commit(i)
				delivered += readAll(t, r)
			}

			if delivered != 2*commits || r.examined != delivered {
				t.Errorf("%s among %d branches: %d entries for %d messages, want %d of both",
					shape.filter, branches, r.examined, delivered, 2*commits)
			}
		}
	}
}

// TestFiltersBeyondTheLimits watches more patterns and layouts than the writer allows. Each reader must get its
// messages, and those within the limits must examine no others.
func TestFiltersBeyondTheLimits(t *testing.T) {
	s := watched{New(1 << 20), topic.NewTable()}
	var readers []*Reader
	follow := func(f *topic.Filters, wantWidened bool) {
		r := s.NewReader(topic.NewSelection(s.topics, f), 0)
		r.Use(s.Watch(s.topics, f))
		readers = append(readers, r)
		if r.watcher.widened != wantWidened {
			t.Errorf("%v in slot %v: widened is %v", f.Canonical(), f.Slot(), r.watcher.widened)
		}
	}

	for i := range rarePatterns + 2 {
		follow(selection(t, s.topics, strings.Repeat("*/", 3+i)+"7").Filters(), i >= rarePatterns)
	}
	for i := range maxLayouts + 2 {
		follow(selection(t, s.topics, "a/*/**").Filters().InSlot(topic.Slot{Number: 1, Count: 2 + i}), i >= maxLayouts)
	}

	var names []string
	for i := range 300 {
		names = append(names, fmt.Sprint(strings.Repeat("a/", i/10), i%10))
	}
	s.publish(names...)

	for _, r := range readers {
		f, want := r.sel.Filters(), 0
		for _, name := range names {
			if f.Match(name) {
				want++
			}
		}
		if got := readAll(t, r); got != want || (r.examined != got && !r.watcher.widened) {
			t.Errorf("%v in slot %v: %d entries for %d messages, want %d", f.Canonical(), f.Slot(), r.examined, got, want)
		}
		r.watcher.Close()
	}

	if trie := &s.watchers.trie; !trie.empty() || len(trie.patterns) > 0 || len(trie.freeIDs) != int(trie.nextID) {
		t.Error("closed watchers are still in the trie")
	}
}

// TestIndexesGoOnAfterTheirLimit lets another subscriber's burst exceed the limit within one chunk.
func TestIndexesGoOnAfterTheirLimit(t *testing.T) {
	s := watched{New(16 << 20), topic.NewTable()}
	s.current.Load().filters.limit = 8 << 10
	s.watch("a/b/burst")
	w, f := s.watch("a/b/mine")
	s.publish(slices.Repeat([]string{"a/b/burst"}, 1100)...)

	r := s.NewReader(topic.NewSelection(s.topics, f), s.Head())
	r.Use(w)
	s.publish("a/b/other", "a/b/mine", "a/b/other")
	if got := readAll(t, r); got != 1 || r.examined != 1 || r.gen.filters.first.Load() == 0 {
		t.Errorf("%d entries for %d messages; the indexes begin at %d", r.examined, got, r.gen.filters.first.Load())
	}
}
