package delivery

import (
	"cmp"
	"context"
	"fmt"
	"sort"
	"time"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/node/monitor"
	"chorale/node/recovery"
	"chorale/node/replica"
	"chorale/segments"
)

// This file answers Explain, which estimates the cost of a read without delivering messages. Package recovery describes
// the stream in parts: a range of files, or of memory. This file charges the read quota for that work, hides what the
// caller may not know about other tenants, and adds up the parts.

// Explain sends a response when it has collected explainEntries parts and stores, or when explainInterval has passed.
const (
	explainEntries  = 256
	explainInterval = time.Second
)

// Explain describes what a subscription would read. Only withSizes does it show the sizes of blocks and files.
// Those include the messages of other tenants.
func (n *Node) Explain(
	ctx context.Context, c Client, q *api.SubscribeRequest, withSizes bool, send func(*api.ExplainResponse) error,
) error {
	if q.WantsLatest() {
		return fmt.Errorf("%w: explain can't estimate a read of the latest values: choose another start", replica.ErrInvalid)
	}
	if q.Where != "" {
		return fmt.Errorf("%w: explain can't estimate a condition (where): leave it out to see what the search must read",
			replica.ErrInvalid)
	}

	q.UntilTip = true
	metered, err := n.BeginRead(ctx, c, q.Filters)
	if err != nil {
		return err
	}
	defer metered.Release()

	sub, err := n.Open(ctx, metered, q, nil)
	if err != nil {
		return err
	}
	defer sub.Close()

	// A follower may not have the end yet. A read would wait for it, so the explanation must include it.
	if q.UntilSeq == 0 {
		if err := n.Replica.AwaitSeq(ctx, sub.Until); err != nil {
			return err
		}
	}

	x := explanation{
		withSizes: withSizes,
		metered:   metered,
		ctx:       ctx,
		send:      send,
		until:     sub.Until,
		next:      &api.ExplainResponse{Opened: n.opened(sub)},
		sent:      time.Now(),
	}
	x.filters, err = topic.ParseFilters(sub.Filters...)
	if err != nil {
		return err
	}

	if sub.After < sub.Until {
		if err := x.prepay(); err != nil {
			return err
		}
	}
	if err := sub.Explain(x.add); err != nil {
		return err
	}
	x.next.Total = x.total()
	return send(x.next)
}

// explanation collects parts into responses and adds them up.
type explanation struct {
	withSizes bool
	metered   *MeteredRead
	ctx       context.Context // of the call
	send      func(*api.ExplainResponse) error
	until     uint64 // the last seq to explain
	filters   *topic.Filters

	next    *api.ExplainResponse
	entries int // parts and stores in x.next
	sent    time.Time

	// The totals of all parts so far.
	read, decoded, cached uint64
	diskReads             uint64
	requests, fetched     uint64
	bytes, messages       segments.Amount
}

// add takes the next part. It charges the part's cost, and prepays the following one.
func (x *explanation) add(p recovery.Part) error {
	cost := p.IndexBytes
	if p.Files == 0 { // messages in memory are counted one by one
		cost = p.Bytes.Estimate
	}

	if !x.withSizes {
		p.IndexBytes = 0
		p.Stored = 0
		p.Cached = 0
		p.Decoded = 0
		p.Fetched = 0
		p.Reads = 0
	}

	x.read += p.Read()
	x.decoded += p.Decoded
	x.cached += p.Cached
	x.diskReads += p.Reads
	x.requests += p.Requests
	x.fetched += p.Fetched
	x.bytes = x.bytes.Plus(p.Bytes)
	x.messages = x.messages.Plus(p.Messages)

	tier, stores := x.run(p)
	x.entries += 1 + len(stores)
	x.next.Parts = append(x.next.Parts, &api.ExplainPart{
		Source: sourceOf(p), FirstSeq: p.First, LastSeq: p.Last,
		Files: uint32(p.Files), FilesAsked: uint32(p.Asked), FilesRead: uint32(p.Touched),
		Blocks: p.Blocks, TableBytes: p.IndexBytes, ReadBytes: p.Read(), CachedBytes: p.Cached,
		DecodedBytes: p.Decoded, Bytes: monitor.Amount(p.Bytes), Messages: monitor.Amount(p.Messages), Tier: tier,
		ColdFiles: uint32(p.Remote), ColdRequests: p.Requests, ColdBytes: p.Fetched, Stores: stores, DiskReads: p.Reads,
	})

	x.metered.Charge(int64(cost))
	if x.entries >= explainEntries || time.Since(x.sent) >= explainInterval {
		if err := x.flush(); err != nil {
			return err
		}
	}
	if p.Last < x.until {
		return x.prepay()
	}
	return nil
}

// prepay waits for the read quota and a permit, and charges the quota in advance. Call it before doing the work
// for a part. Otherwise a client could get the work for free by canceling the call during the wait.
func (x *explanation) prepay() error {
	if err := cmp.Or(x.metered.node.Life.Err(), x.metered.Wait(x.ctx, searchBytes, x.flush)); err != nil {
		return err
	}

	for {
		untilDue, cancel := context.WithTimeout(x.ctx, api.KeepAlive)
		err := x.metered.recovery.Acquire(untilDue)
		cancel()
		if err == nil || x.ctx.Err() != nil {
			return x.ctx.Err()
		}
		if err := x.flush(); err != nil { // the client must hear from the node
			return err
		}
	}
}

// run returns the tier of the files that hold a part, and those of them that the filters overlap. It
// returns nothing if the part is in memory.
func (x *explanation) run(p recovery.Part) (tier uint32, stores []*api.Store) {
	files := x.metered.node.Replica.Catalog().Files()
	files = files[sort.Search(len(files), func(i int) bool { return files[i].Last >= p.Last }):]
	for _, f := range files {
		if p.Files == 0 || f.First > p.Last {
			break
		}
		tier = uint32(f.Tier)
		if p.Asked > 0 && x.filters.Overlaps(f.FirstTopic, f.LastTopic) {
			stores = append(stores, x.store(f))
		}
	}
	return tier, stores
}

// store describes a file. Its figures can include the messages of other tenants, even if the caller may see both names.
func (x *explanation) store(f segments.FileMeta) *api.Store {
	if !x.withSizes {
		return &api.Store{FirstTopic: x.visible(f.FirstTopic), LastTopic: x.visible(f.LastTopic)}
	}
	return monitor.Store(f)
}

// visible returns the name of a topic, or "" if the caller may not see it. A store can begin or end with another
// tenant's topic.
func (x *explanation) visible(name string) string {
	if x.metered.token.CheckSubscribe(name) != nil {
		return ""
	}
	return name
}

func (x *explanation) flush() error {
	err := x.send(x.next)
	x.next = &api.ExplainResponse{}
	x.entries = 0
	x.sent = time.Now()
	return err
}

func (x *explanation) total() *api.ExplainTotal {
	return &api.ExplainTotal{
		ReadBytes:    x.read,
		CachedBytes:  x.cached,
		DecodedBytes: x.decoded,
		Bytes:        monitor.Amount(x.bytes),
		Messages:     monitor.Amount(x.messages),
		DiskReads:    x.diskReads,
		ColdRequests: x.requests,
		ColdBytes:    x.fetched,
		Cold:         api.Duration(x.metered.node.Replica.Offloader().EstimateRequests(x.requests)),
		SizesHidden:  !x.withSizes,
	}
}

func sourceOf(p recovery.Part) api.ExplainPart_Source {
	switch {
	case p.Tip:
		return api.ExplainPart_TIP
	case p.Files > 0:
		return api.ExplainPart_FILES
	}
	return api.ExplainPart_MEMORY
}
