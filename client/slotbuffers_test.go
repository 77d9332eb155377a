package client

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
)

// A member has all slots of a group, and its handlers hang. The test counts what the node can still send.
func TestSlotsShareOneLimitOfMemory(t *testing.T) {
	const messageBytes = 8 << 10
	for _, slots := range []int{9, 64, 256} {
		t.Run(fmt.Sprint(slots), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newCluster(t, 1)
				for range 10 << 20 / messageBytes {
					cluster.store("a", string(make([]byte, messageBytes-message.Stride(100))))
				}

				var sent, batch atomic.Int64
				n := cluster.nodes[0]
				n.frameMessages = 4
				n.onSubscribe = func(r *api.SubscribeRequest) error {
					batch.Store(int64(r.MaxBatchBytes))
					return nil
				}
				n.onFrame = func(r *api.SubscribeResponse) error {
					sent.Add(int64(len(r.Records)))
					return nil
				}

				c := cluster.dial(t, Options{})
				lease := &Lease{
					client: c, Filters: []string{"a"}, topics: &api.Slot{Count: uint32(slots)},
					progress: newProgress(Position{}, nil),
				}
				defer must.Get(lease.Subscribe(t.Context(), SubscribeOptions{})).Close()
				synctest.Wait()

				// The fake node's frames have a fixed size, and it holds up to four of them itself.
				const frameBytes, nodeFrames = 4 * messageBytes, 4
				window := sent.Swap(0) - (framesHeld+nodeFrames)*frameBytes
				if total := (window + framesHeld*batch.Load()) * int64(slots); total > memberBytes || total < memberBytes/2 {
					t.Errorf("the slots would buffer %d MiB", total>>20)
				}

				defer must.Get(c.Subscribe(t.Context(), SubscribeOptions{Filters: []string{"a"}})).Close()
				synctest.Wait()
				if sent.Load() < 8<<20 {
					t.Errorf("another subscription of the client buffers only %d bytes", sent.Load())
				}
			})
		})
	}
}
