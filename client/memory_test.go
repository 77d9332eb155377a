package client

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"testing"

	"google.golang.org/grpc/mem"
)

// spoiled is a pool that overwrites each returned buffer, to expose any use after release.
type spoiled struct{ mem.BufferPool }

var garbage = bytes.Repeat([]byte{0xdd}, 4096)

// Put copies whole pages, because the race detector makes a loop over the bytes very slow.
func (p spoiled) Put(b *[]byte) {
	for page := range slices.Chunk((*b)[:cap(*b)], len(garbage)) {
		copy(page, garbage)
	}
	p.BufferPool.Put(b)
}

// TestKeptMessagesNeverChange: a program may mix Next, NextBatch, Clone and Release in any
// order. What Next returned and what Clone copied stays as it was.
func TestKeptMessagesNeverChange(t *testing.T) {
	c := newCluster(t, 1)
	for i := range 2000 {
		c.store(fmt.Sprintf("a/%d", i%7), fmt.Sprintf("payload %d", i))
	}
	cl := c.dial(t, Options{})
	for seed := range *seeds {
		rng := rand.New(rand.NewPCG(seed, 0))
		c.nodes[0].frameMessages = 1 + rng.IntN(50)
		s := subscribe(t, cl, SubscribeOptions{Filters: []string{"**"}, Until: AtTip()})
		var kept []Delivery
		var unreleased []*Batch
		seen := 0
		for {
			var err error
			if rng.IntN(3) > 0 {
				var d Delivery
				if d, err = s.Next(ctx); err == nil {
					kept = append(kept, d)
					seen++
				}
			} else {
				var b *Batch
				if b, err = s.NextBatch(ctx); err == nil {
					for d := range b.All() {
						seen++
						if rng.IntN(4) == 0 {
							kept = append(kept, d.Clone())
						}
					}
					unreleased = append(unreleased, b)
				}
			}
			if err == io.EOF {
				break
			} else if err != nil {
				t.Fatal(err)
			}
			for len(unreleased) > 0 && rng.IntN(2) == 0 {
				i := rng.IntN(len(unreleased))
				unreleased[i].Release()
				if rng.IntN(2) == 0 { // some are released twice
					unreleased = append(unreleased[:i], unreleased[i+1:]...)
				}
			}
		}
		for _, d := range kept {
			if want := fmt.Appendf(nil, "payload %d", d.Seq-1); !bytes.Equal(d.Payload, want) {
				t.Fatalf("seed %d: seq %d was %q and is %q", seed, d.Seq, want, d.Payload)
			}
		}
		if seen != 2000 {
			t.Fatalf("seed %d: %d messages", seed, seen)
		}
	}
}
