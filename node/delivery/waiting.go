package delivery

import (
	"context"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/message"
)

// A slot counts as stuck if it has unhandled messages, and its position stands still for a minute. But the cause may be
// the node: a read quota, a crowd of recoveries, or a slow object store. Only the node that reads for the slot can know
// that, so it tells the cluster, several times per minute.
const reportWaitEvery = 20 * time.Second

// slotWait reports that a slot of a group is waiting for this node. A nil *slotWait reports nothing.
type slotWait struct {
	ctx    context.Context
	client Client
	slot   *api.Slot

	sent    uint64    // the seq of the last message that was sent, or the start
	since   time.Time // of that message, or of the last report
	reports sync.WaitGroup
	cancel  context.CancelFunc
}

// newSlotWait returns nil unless the slot belongs to a group. The caller must call close.
func newSlotWait(ctx context.Context, c Client, slot *api.Slot, after uint64) *slotWait {
	if slot.GetGroup() == "" {
		return nil
	}
	w := &slotWait{client: c, slot: slot, sent: after, since: time.Now()}
	w.ctx, w.cancel = context.WithCancel(ctx)
	return w
}

// sending must be called for each frame. behind says whether the node has more for the slot than it has sent.
func (w *slotWait) sending(records []byte, behind bool) {
	switch {
	case w == nil:
	case len(records) > 0 || !behind:
		for r := range message.Records(records) {
			w.sent = r.Seq()
		}
		w.since = time.Now()
	case time.Since(w.since) >= reportWaitEvery:
		w.since = time.Now()
		sent := w.sent
		w.reports.Go(func() { // the keep-alives must not wait for a write
			ctx, cancel := context.WithTimeout(w.ctx, reportWaitEvery)
			defer cancel()
			w.client.SlotWaits(ctx, w.slot, sent)
		})
	}
}

func (w *slotWait) close() {
	if w != nil {
		w.cancel()
		w.reports.Wait()
	}
}
