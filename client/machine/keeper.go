package machine

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/wait"
)

const (
	// saveRest is how much longer than a call of Save the pause after it is.
	saveRest = 4
	// The time between urgent snapshots doubles from minSpacing to maxSpacing while they follow each other. So one
	// erasure is done quickly, and a series of them shares its snapshots.
	minSpacing = 100 * time.Millisecond
	maxSpacing = 10 * time.Second
	// retentionEvery is how often the active instance looks at the retention policies while the stream grows.
	retentionEvery = 2 * time.Second
)

// keeper stores the snapshots of the active instance, deletes old ones, and advances the hold.
type keeper struct {
	*active
	spacing time.Duration
	trimmed [api.Shelves]uint64
}

// run stores a snapshot whenever one is due. A failure doesn't stop the service, because the other instances would fail
// in the same way.
func (k *keeper) run(ctx context.Context) error {
	list, err := readCatalog(ctx, k.config)
	if err != nil {
		return err
	}
	k.release(ctx, list) // the former active instance may have died before it did that, or have had other filters
	for k.awaitDue(ctx) {
		took, err := k.snapshot(ctx)
		rest := saveRest * took
		if err != nil && ctx.Err() == nil && !errors.As(err, new(*client.ChangedError)) {
			pause := min(k.SnapshotEvery, k.SnapshotRefresh)
			if passes(err) {
				pause = min(pause, maxSpacing)
			}
			rest = max(rest, pause)
			k.Logger.Error("the snapshot has failed, so recoveries need older messages, and erasures wait",
				"error", err, "retry_in", rest)
		}
		if k.progress.snapshot().stop == stopMarked {
			k.progress.update(func(v *view) { v.stop = stopDone })
			return nil
		}
		k.progress.awaitFor(ctx, rest, func(v *view) bool { return err == nil && v.stop == stopWanted })
	}
	return ctx.Err()
}

func (k *keeper) awaitDue(ctx context.Context) bool {
	p := k.progress
	if !p.await(ctx, func(v *view) bool { return v.Live && v.nextTick != atOnce }) {
		return false
	}
	last := p.snapshot().snapshotTime
	if last.IsZero() {
		return true
	}
	every := min(k.SnapshotEvery, k.SnapshotRefresh)
	many := func(v *view) bool { return v.events-v.snapshotEvents >= k.SnapshotInputs || v.stop == stopWanted }
	some := func(v *view) bool { return v.events > v.snapshotEvents || many(v) || v.snapshotUrgent() }
	if !p.awaitFor(ctx, every-time.Since(last), func(v *view) bool { return many(v) || v.snapshotUrgent() }) {
		p.awaitFor(ctx, k.SnapshotRefresh-time.Since(last), some)
	}
	if time.Since(last) > max(k.spacing, maxSpacing/4) {
		k.spacing = 0
	}
	k.spacing = min(max(2*k.spacing, minSpacing), maxSpacing, every)
	p.awaitFor(ctx, k.spacing-time.Since(last), func(v *view) bool { return many(v) || v.endangered == v.SnapshotSeq })
	return ctx.Err() == nil
}

// snapshot publishes a mark, and stores the state at that mark. It returns how long Save took.
func (k *keeper) snapshot(ctx context.Context) (time.Duration, error) {
	payload, err := json.Marshal(mark{Version: k.Version, Claim: k.claim.Token})
	if err != nil {
		return 0, err
	}
	seq, err := k.publish(ctx, client.Message{Topic: k.marks, Payload: payload})
	if err != nil {
		return 0, err
	}
	// A recovery gets no outputs from the messages before its snapshot, so they must be committed.
	if !k.progress.await(ctx, func(v *view) bool { return v.CommittedSeq >= seq }) {
		return 0, ctx.Err()
	}
	var img *image
	k.progress.update(func(v *view) { img, v.image = v.image, nil })
	switch {
	case img == nil: // the replica had a backlog at the mark
		return 0, nil
	case img.err != nil:
		return img.took, fmt.Errorf("the state's Save: %w", img.err)
	}
	list, err := upload(ctx, k.config, img)
	if err != nil {
		return img.took, err
	}
	k.release(ctx, list)
	k.Logger.Info("stored a snapshot", "seq", img.seq, "bytes", img.bytes, "save_took", img.took)
	k.progress.await(ctx, func(v *view) bool { return v.Seq >= list.seq || v.stop == stopMarked })
	return img.took, ctx.Err()
}

// release deletes the chunks that a catalog doesn't name. Only then does it advance the hold, which lets erasures end.
func (k *keeper) release(ctx context.Context, list catalog) {
	var err error
	for shelf := range api.Shelves {
		err = errors.Join(err, k.trim(ctx, list, shelf))
	}
	if err == nil {
		_, err = advanceHold(ctx, k.config, list.newest())
	}
	if err != nil && ctx.Err() == nil {
		k.Logger.Error("can't delete old snapshots, so erasures wait for the next one", "error", err)
	}
}

// trim deletes the chunks of old snapshots, and of those that were never completed. The chunks of a snapshot come
// after its mark. So trimming at a mark can't damage that snapshot or a newer one, even one that is still being stored.
func (k *keeper) trim(ctx context.Context, list catalog, shelf int) error {
	through := list.oldestOn(shelf)
	if through == 0 {
		last, err := lastMessage(ctx, k.config, k.chunks(shelf))
		if err != nil || last.Seq == 0 || len(list.Snapshots) == 0 {
			return err
		}
		if len(last.Payload) > 0 { // a trim leaves the last message, so that must be an empty one
			ack, err := k.publisher.Publish(ctx, client.Message{Topic: last.Topic}).Wait(ctx)
			if err != nil {
				return err
			}
			last.Seq = ack.Seq
		}
		through = min(last.Seq-1, list.newest().Seq)
	}
	if through <= k.trimmed[shelf] {
		return nil
	}
	if err := retry(ctx, func() error { return trimSnapshots(ctx, k.client, k.Name, shelf, through) }); err != nil {
		return err
	}
	k.trimmed[shelf] = through
	return nil
}

// trimSnapshots deletes the messages up to a seq from one of the topics with a service's snapshots, if that topic has a
// later message. The token must be allowed to publish and to subscribe to the name.
func trimSnapshots(ctx context.Context, c *client.Client, name string, shelf int, through uint64) error {
	q := &api.TrimSnapshotsRequest{Group: name, Shelf: uint32(shelf), ThroughSeq: through}
	_, err := api.NewGroupsClient(c.Conn()).TrimSnapshots(ctx, q)
	return err
}

// watchRetention asks for a snapshot before retention deletes the last one, or the inputs after it. It asks the cluster
// nothing while the stream stands still.
func (a *active) watchRetention(ctx context.Context) error {
	var kept *api.GetRetentionResponse
	var asOf uint64
	for wait.Sleep(ctx, retentionEvery) {
		v := a.progress.snapshot()
		if v.Seq > asOf {
			now, err := admin.New(a.client).Retention(ctx)
			if err != nil {
				continue // whatever lasts also stops the subscription
			}
			kept, asOf = now, v.Seq
		}
		if a.endangers(kept, &v) {
			a.progress.update(func(now *view) { now.endangered = v.SnapshotSeq })
		}
	}
	return ctx.Err()
}

// endangers reports whether the last snapshot has used up a third of the time that a policy allows, or half of the
// messages that fit into its size.
func (c *config) endangers(kept *api.GetRetentionResponse, v *view) bool {
	return slices.ContainsFunc(kept.Policies, func(p *api.RetentionPolicy) bool {
		oldest := kept.OldestSeq
		if p.Filter != retention.WholeStream {
			overlaps := func(filter string) bool { return topic.Intersect(filter, p.Filter) != "" }
			if !slices.ContainsFunc(c.filters, overlaps) {
				return false
			}
			for _, t := range kept.TrimPoints {
				if t.Filter == p.Filter && t.Version == 0 {
					oldest = max(oldest, t.Seq)
				}
			}
		}
		old := p.MaxAge.AsDuration() > 0 && time.Since(v.snapshotTime) > p.MaxAge.AsDuration()/3
		return old || p.MaxBytes > 0 && v.catalogSeq < (oldest+v.Seq)/2
	})
}
