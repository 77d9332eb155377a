package delivery

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/node/service/servicetest"
	"chorale/segments/objects"
)

// TestQuotaAllowsOneTurn gives a subscription a quota that its first read uses up. The window of that read must be
// delivered even if it has to wait for the object store. No other turn may follow, even if the first one hasn't moved
// the position.
func TestQuotaAllowsOneTurn(t *testing.T) {
	local := func(t *testing.T) *servicetest.Node { return servicetest.Solo(t, true) }
	cold := func(t *testing.T) *servicetest.Node {
		return servicetest.Cold(t, objects.Dir{FS: disk.NewMem(2), URL: "file:///bucket"})
	}

	for _, c := range []struct {
		name        string
		start       func(*testing.T) *servicetest.Node
		latest      bool
		least, most int // messages; a frame has one, and a window several
	}{
		{"local files", local, false, 2, 6},
		{"cold files", cold, false, 2, 8},
		{"the first read only finds the values at a past seq", local, true, 0, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			r := newRigOn(t, c.start(t))
			payload := string(make([]byte, 40<<10))
			for range 9 { // too much for one window
				r.Publish(payload, "wanted")
			}
			for range 40 { // these push the others out of the tip
				r.Publish(payload, "other")
			}
			time.Sleep(time.Minute) // for merges and uploads

			q := &api.SubscribeRequest{Filters: []string{"wanted"}, Until: api.AtSeq(8), MaxBatchBytes: 64 << 10}
			if c.latest {
				q.Start = &api.SubscribeRequest_FromLatest{FromLatest: true}
			}
			if got := deliveredWithQuota(t, r, q, 1); got < c.least || got > c.most {
				t.Errorf("%s: got %d messages, want %d to %d", c.name, got, c.least, c.most)
			}
		})
	}
}

// TestQuotaHoldsForACrowd lets one and many recoveries share a rate. They must get most of it, and can exceed it only
// by the few windows that begin before the first debt.
func TestQuotaHoldsForACrowd(t *testing.T) {
	const rate, payload, seconds, slack = 200 << 10, 8 << 10, 10, 2 << 20
	for _, clients := range []int{1, 30} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t)
			for range 100 {
				r.Publish(string(make([]byte, payload)), slices.Repeat([]string{"wanted"}, 8)...)
			}
			time.Sleep(time.Minute) // for merges

			var messages atomic.Int64
			var all sync.WaitGroup
			for range clients {
				q := &api.SubscribeRequest{Filters: []string{"wanted"}}
				all.Go(func() { messages.Add(int64(deliveredWithQuota(t, r, q, rate))) })
			}
			all.Wait()
			if got := messages.Load() * payload; got < rate*seconds/2 || got > rate*seconds+slack {
				t.Errorf("%d clients got %d bytes in %d s, at %d per second", clients, got, seconds, rate)
			}
		})
	}
}

// deliveredWithQuota subscribes for ten seconds with a quota of bytes per second, and counts the messages.
func deliveredWithQuota(t *testing.T, r rig, q *api.SubscribeRequest, rate uint64) (messages int) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()

	metered := r.node.Allow(root{}, q.Filters)
	metered.policy = r.node.policy() // so that the limits aren't computed again
	metered.limits = []access.Limit{{Scope: access.Scope{Token: "reader"}, Quota: access.Quota{ReadBytes: rate}}}

	err := r.node.subscribe(ctx, metered, q, func(f *api.Frame) error {
		for range message.Records(f.RecordBytes()) {
			messages++
		}
		return nil
	})
	if !errors.Is(err, context.DeadlineExceeded) && err != nil {
		t.Error(err)
	}
	return messages
}
