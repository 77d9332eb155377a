package expiry

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/segments"
)

// A quota can limit the bytes that a tenant stores. The state machine adds what is published, but it reads no files,
// so it can't tell how much retention has freed. The leader therefore counts the remaining bytes, and commits the
// correct usage. Each tenant's worker does that for its quotas. In this file, "deletions" include expiry.

const (
	// After a count, the next one waits for a multiple of the time that it took. It waits less if half
	// of the quota is used.
	recountRest, urgentRecountRest = 30, 3
	// recountEvery is how often a quota is counted although no deletion seems to affect it. That finds what other tenants
	// have published to the topics of a token.
	recountEvery = 10 * time.Minute
)

// recount describes the last count of a quota's stored bytes.
type recount struct {
	at        time.Time
	took      time.Duration
	deletions string // see deletionsIn
	end       uint64 // the stream's last seq
}

// recountAll corrects the usage of the quotas that are new to this leader, or whose topics have lost messages.
func (wk *worker) recountAll(ctx context.Context, w *work) {
	previous := wk.recounts
	wk.recounts = map[uint64]recount{}
	policy, _ := wk.State.Access()
	for _, u := range w.quotas {
		filters := policy.StoredIn(u.Scope)
		now := recount{at: time.Now(), deletions: deletionsIn(w.points, filters), end: w.end}
		last, known := previous[u.ID]
		if known {
			wk.recounts[u.ID] = last
		}
		if len(filters) == 0 || (known && !last.due(now, u)) {
			continue
		}

		worked := wk.worked
		bytes, ok := wk.storedBytes(ctx, filters, w.end)
		if ok && bytes != u.Bytes {
			u.Bytes = bytes
			ok = wk.put(ctx, raftfsm.Recount{Usage: u})
		}
		if ok {
			now.at = time.Now()
			now.took = wk.worked - worked
			wk.recounts[u.ID] = now
		}
	}
}

// due reports whether the usage may have changed since the last count, and the worker has rested long enough.
func (last recount) due(now recount, u raftfsm.Usage) bool {
	rest := last.took * recountRest
	if u.Bytes > u.Limit/2 {
		rest = last.took * urgentRecountRest
	}

	if now.deletions != last.deletions {
		return now.at.Sub(last.at) >= rest
	}
	mayDiffer := now.end != last.end && u.Scope.Token != ""
	return mayDiffer && now.at.Sub(last.at) >= max(rest, recountEvery)
}

// deletionsIn returns a text that changes when a trim point rises that can affect the filters.
// The text is only compared with the previous one. A masked tombstone has lost its names, so it may affect any filter.
func deletionsIn(p *retention.TrimPoints, filters []string) string {
	affects := func(point retention.TrimPoint) bool {
		return slices.ContainsFunc(filters, func(f string) bool { return retention.Narrow(point.Filter, f) != "" })
	}
	var text []byte
	for _, point := range p.List() {
		if affects(point) {
			text = fmt.Appendf(text, "%s %d\n", point.Filter, point.Seq)
		}
	}
	if slices.ContainsFunc(p.PerTopic().Bounds().List(), affects) { // a topic's point can rise below its bound
		text = fmt.Append(text, p.PerTopic().Version())
	}
	return fmt.Sprintf("%s deletions %d", text, newestOf(p.Deletions().Since(0), func(n *retention.Tombstone) bool {
		return n.Masked() || slices.ContainsFunc(filters, n.Overlaps)
	}))
}

// storedBytes returns the size of the matching records up to a seq that aren't deleted. The indexes have it, unless a
// trim point lies within a file. storedBytes then reads the messages, because a tenant could mislead an estimate.
func (wk *worker) storedBytes(ctx context.Context, filters []string, end uint64) (bytes uint64, ok bool) {
	f, err := topic.ParseFilters(filters...)
	if err != nil || wk.History.End() < end { // the entry with that seq is still being applied
		return 0, false
	}

	var inexact []segments.Plan
	ok = wk.read(ctx, filters[0], func() error {
		points := wk.byTopic(wk.State.TrimPoints(), 0)
		after := max(wk.History.Oldest(), 1) - 1
		return wk.History.Explain(topic.NewSelection(wk.Topics, f), points, after, end, func(p segments.Plan) error {
			if p.Bytes.Exact() {
				bytes += p.Bytes.Estimate
			} else {
				inexact = append(inexact, p)
			}
			return ctx.Err()
		})
	})

	for _, p := range inexact {
		ok = ok && wk.read(ctx, filters[0], func() error {
			n, err := wk.readBytes(ctx, f, p.First-1, p.Last)
			bytes += n
			return err
		})
	}
	return bytes, ok
}

// readBytes adds up the matching records in the seqs (after, last].
func (wk *worker) readBytes(ctx context.Context, f *topic.Filters, after, last uint64) (bytes uint64, err error) {
	_, _, err = scan(ctx, wk.Source, f, after, last, math.MaxInt64, func(r message.Record) {
		bytes += uint64(message.Stride(len(r)))
	})
	return bytes, err
}
