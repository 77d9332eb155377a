package replica

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/segments"

	"github.com/klauspost/compress/zstd"
)

// otherBuild returns a compressor whose frames are followed by n bytes that decoders skip.
func otherBuild(t *testing.T, n byte) segments.Compressor {
	e, err := zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderConcurrency(1),
		zstd.WithWindowSize(128<<10))
	if err != nil {
		t.Fatal(err)
	}
	skipped := append([]byte{0x50, 0x2a, 0x4d, 0x18, n, 0, 0, 0}, make([]byte, n)...)
	return func(src, dst []byte) []byte { return append(e.EncodeAll(src, dst), skipped...) }
}

func (n *testNode) useCompressor(compress segments.Compressor) {
	n.stop()
	n.compress = compress
	n.start()
}

// mixBuilds restarts each node with a compressor of its own, and returns the leader.
func (c *cluster) mixBuilds(first byte) *testNode {
	for i, n := range c.nodes {
		n.useCompressor(otherBuild(c.t, first+byte(i)))
	}
	return c.leader()
}

// agreed waits until all nodes have the same files, and checks that none was taken for faulty.
func (c *cluster) agreed() {
	c.t.Helper()
	c.settled()
	c.sameEverywhere()
	for _, text := range []string{"a different file", "a faulty file", "canceling a compaction job", "handing over"} {
		if c.hasLogged(text) {
			c.t.Errorf("a node has logged %q", text)
		}
	}
}

func (c *cluster) hasLogged(text string) bool {
	c.logMu.Lock()
	defer c.logMu.Unlock()
	return bytes.Contains(c.log, []byte(text))
}

// TestThreeBuilds checks that a bare majority builds segments and stores, although no two nodes write the same bytes.
func TestThreeBuilds(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		c.traffic(c.mixBuilds(0), 2)
		stopped := c.leader()
		stopped.stop()
		c.traffic(c.leader(), maxMemtables)
		c.settled()
		stopped.start()
		c.traffic(c.mixBuilds(3), 2)
		c.agreed()
	})
}

// TestManyOfferedStores has a job whose stores don't fit into one offer.
func TestManyOfferedStores(t *testing.T) {
	inBubble(t, 2, func(s *Settings) {
		compacting(s)
		s.SegmentBytes = 32 << 10
		s.Compaction.RangeBytes, s.Compaction.StoreBytes, s.Compaction.MaxStores = 1<<20, 1, 2*maxOffered
	}, func(c *cluster) {
		leader := c.mixBuilds(0)
		for i := range 2 * maxOffered {
			leader.mustPublish(fmt.Sprintf("part%d/topic", i), strings.Repeat("x", 500))
		}
		c.until("the stores are named", func() bool { return leader.replica.history.Stats().Merged > maxOffered })
		c.agreed()
	})
}

// TestNamedBytesAreOnAMajority checks that the same content isn't enough to name a file. The leader would have the only
// copy of its bytes.
func TestNamedBytesAreOnAMajority(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		leader := c.mixBuilds(0)
		leader.stingy.Store(true)
		c.traffic(leader, 1)
		pass(3 * time.Second)
		if files := leader.replica.history.Manifest().Files; len(files) > 0 {
			t.Fatalf("%s is named, although no follower could copy it", files[0].Name())
		}
		leader.stop()
		c.agreed()
	})
}

// TestFaultyCompressor checks that wrong bytes don't pass for another build's, on the leader or on a follower.
func TestFaultyCompressor(t *testing.T) {
	inBubble(t, 3, compacting, func(c *cluster) {
		faulty, compress := c.follower(), otherBuild(c.t, 0)
		faulty.useCompressor(func(src, dst []byte) []byte {
			src = slices.Clone(src)
			src[len(src)-1]++
			return compress(src, dst)
		})
		c.until("the faulty node leads", func() bool {
			_, _ = c.leader().replica.voters.Transfer(c.t.Context(), faulty.id)
			return c.leader() == faulty
		})
		c.traffic(faulty, 1)
		c.settled()
		if c.leader() == faulty || !c.hasLogged("a faulty file") {
			t.Errorf("node %s still leads, or hasn't reported its file", faulty.id)
		}
		c.sameEverywhere()
	})
}
