package main

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"time"
)

const (
	subtrees         = 100
	topicsPerSubtree = 100
	skew             = 1.01 // Zipf exponent, both for choosing a subtree and for choosing a topic in it
	noiseBytes       = 16 << 20
)

// workload generates messages for 10,000 topics of very different volumes. The same seed gives the same
// topics in the same order. So all compared systems get the same work.
type workload struct {
	subtree, topic *rand.Zipf
	names          []string
	noise          []byte // random bytes that payloads are copied from, so that payloads don't compress
	at             int    // where the next payload begins in w.noise
}

func newWorkload(seed uint64) *workload {
	r := rand.New(rand.NewPCG(seed, 0))
	w := &workload{
		subtree: rand.NewZipf(r, skew, 1, subtrees-1),
		topic:   rand.NewZipf(r, skew, 1, topicsPerSubtree-1),
		noise:   make([]byte, noiseBytes),
	}

	for s := range subtrees {
		for t := range topicsPerSubtree {
			w.names = append(w.names, fmt.Sprintf("app/%02d/%02d", s, t))
		}
	}
	rand.NewChaCha8([32]byte{byte(seed)}).Read(w.noise)
	return w
}

// next returns the topic of the next message.
func (w *workload) next() string { return w.names[w.nextIndex()] }

// nextIndex is like next, but returns an index in w.names.
func (w *workload) nextIndex() int {
	return int(w.subtree.Uint64()*topicsPerSubtree + w.topic.Uint64())
}

// fill fills a payload of at least 8 bytes and stamps it with the time.
func (w *workload) fill(payload []byte, now time.Time) {
	if w.at+len(payload) > len(w.noise) {
		w.at = 0
	}
	w.at += copy(payload, w.noise[w.at:]) // copy in order: with random offsets, cache misses would cost 5 % of the CPU
	binary.LittleEndian.PutUint64(payload, uint64(now.UnixNano()))
}

// age returns the time since the payload was stamped.
func age(payload []byte) time.Duration {
	return time.Since(time.Unix(0, int64(binary.LittleEndian.Uint64(payload))))
}

// selection is a filter and the number of messages that match it.
type selection struct {
	filter   string
	messages int
}

func subtreeFilter(i int) string { return fmt.Sprintf("app/%02d/**", i) }

// selections counts the first n messages by subtree. It also returns the topic whose share is closest to 0.01 %. It
// replays the publisher's seed, so that a recovering reader knows after how many messages it is done.
func selections(seed uint64, n int) (trees []selection, rare selection) {
	w := newWorkload(seed)
	counts := map[string]int{}
	for range n {
		counts[w.next()]++
	}

	distance := n
	for s := range subtrees {
		tree := selection{filter: subtreeFilter(s)}
		for _, name := range w.names[s*topicsPerSubtree : (s+1)*topicsPerSubtree] {
			tree.messages += counts[name]
			if d := max(counts[name]-n/10_000, n/10_000-counts[name]); d < distance {
				rare, distance = selection{name, counts[name]}, d
			}
		}
		trees = append(trees, tree)
	}
	return trees, rare
}
