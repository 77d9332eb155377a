package integration

import (
	"bytes"
	"slices"
	"testing"

	"chorale/api"

	"go.uber.org/goleak"
	"google.golang.org/grpc/mem"
)

func TestMain(m *testing.M) {
	api.Buffers = spoiled{api.Buffers}
	// The gossip of a stopped node can still be waiting for the answer to a probe.
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).probeNode"),
		// Raft never answers the entries that a killed node was about to apply; see 27 in node/consensus/DESIGN.md.
		goleak.IgnoreAnyFunction("chorale/node/consensus.(*committer).await.func1"))
}

// spoiled is a pool that overwrites each returned buffer, to expose any use after release.
type spoiled struct{ mem.BufferPool }

var garbage = bytes.Repeat([]byte{0xdd}, 4096)

// Put copies whole pages. The race detector makes a loop over the bytes so slow that tests reach their deadlines.
func (p spoiled) Put(b *[]byte) {
	for page := range slices.Chunk((*b)[:cap(*b)], len(garbage)) {
		copy(page, garbage)
	}
	p.BufferPool.Put(b)
}
