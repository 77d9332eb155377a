package compactor

import (
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"chorale/internal/topic"
	"chorale/internal/tsv"
	"chorale/segments"
)

// TestRecoveryCost compacts part of a real stream and recovers subtrees that hold about 1 % of
// it. A reader with an empty cache must not read much more from disk than it delivers.
func TestRecoveryCost(t *testing.T) {
	h := newHistory(t, 1)
	f, err := os.Open("../internal/tsv/testdata/forge.tsv.zst")
	h.check(err)
	defer f.Close()
	next, stop := iter.Pull2(tsv.Lines(f))
	defer stop()
	settings := DefaultSettings()
	settings.FanOut = 8
	total, sums := 0, map[string]int{}
	for range settings.FanOut {
		for range 2500 {
			line, err, _ := next()
			h.check(err)
			size := h.append(line.Topic, line.Payload(nil, 256), line.Time)
			total += size
			for i := range line.Topic {
				if line.Topic[i] == '/' {
					sums[line.Topic[:i]] += size
				}
			}
		}
		h.cut()
	}
	task, due := nextDue(h.log.Manifest(), settings)
	if !due {
		t.Fatal("nothing to compact")
	}
	p := h.plan(task.From, task.To-task.From, task.Stores)
	h.install(segments.Edit{Remove: p.Inputs, Add: h.build(p)})
	const indexes = 32 << 10 // the directory and a few pages
	subtrees := 0
	for _, name := range slices.Sorted(maps.Keys(sums)) {
		if size := sums[name]; size > total/150 && size < total/75 && subtrees < 3 {
			subtrees++
			h.restart() // empties the cache
			if read := h.bytesRead(name + "/**"); read == 0 || read > int64(size+indexes) {
				t.Errorf("%s/**: %d bytes read for %d of %d bytes", name, read, size, total)
			}
		}
	}
	if subtrees == 0 {
		t.Error("no subtree holds about 1 %")
	}
}

// TestQuietTopic counts what a quiet topic costs at two lengths of history, with empty caches. The longer history has
// 16 times as many messages, but must not cost more.
func TestQuietTopic(t *testing.T) {
	t.Parallel()
	h := newHistory(t, 1)
	settings := Settings{FanOut: 4, StoreBytes: 32 << 10, MaxStores: 8, RangeBytes: 1 << 30}
	rng := rand.New(rand.NewPCG(1, 1))
	measure := func(segmentsSoFar int) (opened int, read, history int64) {
		for len(h.all) < segmentsSoFar*1000 {
			for i := range 1000 {
				name := fmt.Sprintf("p%d/q%d/t%d", rng.IntN(10), rng.IntN(10), rng.IntN(100))
				if len(h.all) < 1000 && i%100 == 0 {
					name = "p5/quiet"
				}
				h.append(name, nil, 0)
			}
			h.cut()
			for task, due := nextDue(h.log.Manifest(), settings); due; task, due = nextDue(h.log.Manifest(),
				settings) {
				job := h.plan(task.From, task.To-task.From, task.Stores)
				h.install(segments.Edit{Remove: job.Inputs, Add: h.build(job)})
			}
		}
		h.restart()
		read = h.bytesRead("p5/quiet")
		return h.filesOpened("p5/quiet"), read, h.log.Stats().Bytes
	}
	for _, length := range []int{4, 64} {
		opened, read, history := measure(length)
		if runs := len(h.log.Manifest().Ranges()); opened > runs || runs > 4 || read > 16<<10 {
			t.Errorf("%d segments: %d files were opened, and %d of %d bytes were read", length, opened, read, history)
		}
	}
}

// bytesRead returns how much a client that recovers with this filter makes the node read.
func (h *history) bytesRead(filter string) int64 {
	h.t.Helper()
	filters, err := topic.ParseFilters(filter)
	h.check(err)
	r := h.log.NewReader(topic.NewSelection(h.topics, filters), 0)
	defer r.Close()
	for at := uint64(0); at < h.log.End(); {
		_, p, err := r.Read(nil, 256<<10)
		h.check(err)
		at = p.Scanned
	}
	return r.BytesRead()
}
