package tip

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// watched is a tip with its topics.
type watched struct {
	*Tip
	topics *topic.Table
}

func newWatched() watched { return watched{New(MinBytes), topic.NewTable()} }

func (s watched) watch(filters ...string) (*Watcher, *topic.Filters) {
	f, err := topic.ParseFilters(filters...)
	if err != nil {
		panic(err)
	}
	return s.Watch(s.topics, f), f
}

func (s watched) publish(names ...string) {
	for i, name := range names {
		id, _ := s.topics.Intern([]byte(name))
		s.Append(s.topics.Partition(id), message.NewRecord(message.Draft{}, id, s.Head()+1+uint64(i), 0, 1), false)
	}
	s.Publish()
}

var (
	watchedNames   = []string{"a", "b", "a/b", "a/c", "a/b/c", "a/b/d", "a/c/c", "b/b/c/d", "1/2/3/4/5/6/7/8/9"}
	watchedFilters = append([]string{
		"**", "*", "a/**", "a/*", "a/*/**", "a/b/**", "a/*/c", "*/b/*/d", "1/2/3/4/5/6/7/8", "none",
	}, watchedNames...)
)

// TestWatcher checks that exactly the matching messages wake a watcher, and that it skips all
// others, even evicted ones.
func TestWatcher(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	s := newWatched()
	for _, filter := range watchedFilters[1:] {
		w, f := s.watch(filter)
		defer w.Close()
		for _, name := range watchedNames {
			after := s.Head()
			if _, err := w.Wait(ended, after); err == nil {
				t.Fatalf("%s: awake at the head", filter)
			}
			wasWoken(w)
			for s.First() <= after+1 {
				s.publish("x/y")
			}
			s.publish("x/y", name, name)
			want := s.Head()
			if f.Match(name) {
				want -= 2
			}
			woken := wasWoken(w)
			if skip, err := w.Wait(ended, after); skip != want || woken != f.Match(name) || woken != (err == nil) {
				t.Errorf("%s, message to %s: woken is %v, skips to %d instead of %d: %v", filter, name, woken, skip, want, err)
			}
		}
	}
}

func wasWoken(w *Watcher) bool {
	woken := len(w.wake) > 0
	if woken {
		<-w.wake
	}
	return woken
}

// TestWatchersBesideWriter registers, waits and closes while the writer publishes, resets and replaces the tip. No
// watcher may skip a matching message, or sleep while one is waiting.
func TestWatchersBesideWriter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, stream := newWatched(), make([]string, 10_000)
		for i := range stream {
			stream[i] = watchedNames[rand.IntN(len(watchedNames))]
		}
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		readers := make([]sleeper, 8)
		for i := range readers {
			running.Go(func() {
				for ctx.Err() == nil && !t.Failed() {
					readers[i].follow(ctx, t, s, stream)
				}
			})
		}
		for end := uint64(0); end+10 < uint64(len(stream)) && !t.Failed(); {
			end += 1 + rand.Uint64N(4)
			switch rand.IntN(30) {
			case 0: // like a snapshot, which may begin before or after the head
				s.Reset(end + 1 - rand.Uint64N(min(end, 10)))
			case 1:
				other := New(MinBytes)
				other.Reset(s.Head() + 1)
				s.ReplaceWith(other)
			}
			s.publish(stream[s.Head():end]...)
			if rand.IntN(4) == 0 {
				synctest.Wait()
				for i := range readers {
					readers[i].checkSkip(t, stream, end)
				}
			}
		}
		cancel()
		running.Wait()
		if !s.watchers.trie.empty() {
			t.Error("closed watchers are still registered")
		}
	})
}

type sleeper struct {
	mu       sync.Mutex
	filters  *topic.Filters
	position uint64
}

func (r *sleeper) set(f *topic.Filters, position uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.filters, r.position = f, position
}

// follow uses a new watcher for a while. Some of its waits time out at once, and some of its reads
// stop before the head.
func (r *sleeper) follow(ctx context.Context, t *testing.T, s watched, stream []string) {
	w, f := s.watch(watchedFilters[rand.IntN(len(watchedFilters))], watchedNames[rand.IntN(len(watchedNames))])
	defer w.Close()
	r.set(f, r.position)
	ended, cancel := context.WithCancel(ctx)
	cancel()
	for range rand.IntN(50) {
		skip, err := w.Wait([]context.Context{ctx, ended}[rand.IntN(2)], r.position)
		r.checkSkip(t, stream, skip)
		if err == nil {
			skip = max(skip, min(s.Head(), skip+1+rand.Uint64N(20)))
		}
		r.set(f, skip)
		runtime.Gosched()
	}
}

func (r *sleeper) checkSkip(t *testing.T, stream []string, to uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, name := range stream[r.position:to] {
		if r.filters.Match(name) {
			t.Errorf("%v slept through message %d, to %s", r.filters.Canonical(), r.position+uint64(i)+1, name)
		}
	}
}

// BenchmarkSleepers measures the writer's time per message while watchers of other topics sleep in the same partition.
func BenchmarkSleepers(b *testing.B) {
	for _, sleepers := range []int{0, 10, 10_000} {
		b.Run(fmt.Sprint(sleepers), func(b *testing.B) {
			s := newWatched()
			for i := range sleepers {
				s.watch(fmt.Sprintf("a/b/%d/**", i))
			}
			for b.Loop() {
				s.publish("a/b/other/topic")
			}
		})
	}
}

// TestWiden checks lists of filters that would be expensive for the writer.
func TestWiden(t *testing.T) {
	for pattern, want := range map[string]string{
		"t/a/a/a/a/a/a/a/%d": "t/a/a/a/a/a/a/a/**",
		"t/*/a/*/*/%d":       "t/*/a/*/*/**",
		"t/%d/a/a":           "t/**",
		"_audit/%d":          "_audit/**",
		"%d":                 "**",
	} {
		var filters []string
		for i := range watchedNodes + 1 {
			filters = append(filters, fmt.Sprintf(pattern, i))
		}
		if got := widen(filters); len(got) != 1 || got[0] != want {
			t.Errorf("%s: got %d filters such as %s, want only %s", pattern, len(got), got[0], want)
		}
	}
}

func TestAlertWakesOverlappingWatchers(t *testing.T) {
	s := newWatched()
	for _, own := range watchedFilters[1:] {
		w, _ := s.watch(own)
		for _, filter := range watchedFilters {
			after := s.Head()
			s.Alert(filter)
			s.publish("x/y")
			if _, woken := w.poll(after); woken != topic.Overlap(own, filter) {
				t.Errorf("%s, alert for %s: woken is %v", own, filter, woken)
			}
		}
		w.Close()
	}
}
