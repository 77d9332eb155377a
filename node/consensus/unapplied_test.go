package consensus

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"chorale/internal/must"

	"github.com/hashicorp/raft"
)

// TestEachNodeParsesAhead counts the nodes that parse a large entry. Without that, they would only be slower.
func TestEachNodeParsesAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 100_000
		var parsed atomic.Int64
		nodes := startNodes(t, 3, func(o *Options) {
			o.ParseAhead = func(l *raft.Log) func() {
				if len(l.Data) < size {
					return nil
				}
				return func() { parsed.Add(1) }
			}
		})

		nodes[0].publish(size)
		synctest.Wait()
		must.Equal(t, parsed.Load(), 3)
	})
}
