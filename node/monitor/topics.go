package monitor

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"hash/maphash"
	"iter"
	"math"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/recovery/subscription"
	"chorale/node/replica"
)

// This file serves the console's topic browser. It sums up the topics below a prefix, by the next level of their names:
// for the prefix "shop", the topics shop/orders/1 and shop/orders/2 both count for the child shop/orders.
//
// A request can also ask for a map of the subtree, in which the large children at all depths each get an area.

const (
	// Rates are computed from the newest messages. These constants limit the age, the number and the total size of those
	// messages. The window is short, so that the rates agree with the newest sample of History soon after a burst.
	rateWindow, rateMessages, rateBytes = 10 * time.Second, 100_000, 16 << 20
	fastestTopics                       = 5
)

// Traffic counts the newest messages of each topic.
type Traffic struct {
	Window time.Duration // in which the messages were published
	Topics map[string]Volume
	After  uint64 // only messages after this seq were counted
}

// Volume is a number of messages and their size.
type Volume struct{ Messages, Bytes uint64 }

// RecentTraffic counts the newest messages in the tip, by topic. Counting on demand means that rates cost nothing until
// a client asks for them. RecentTraffic calls yield between short steps of its work.
func RecentTraffic(ctx context.Context, r *replica.Replica, now time.Time, yield func()) (Traffic, error) {
	tip := r.Status().Tip
	traffic := Traffic{Window: rateWindow, Topics: map[string]Volume{}}
	if tip.Bytes == 0 {
		return traffic, nil
	}

	inTip := tip.Head - tip.First + 1
	count := min(inTip, rateMessages, 1+rateBytes*inTip/uint64(tip.Bytes))
	traffic.After = tip.Head - count
	sub, err := r.Stream().Subscribe(ctx, subscription.Request{Filters: topic.Everything(), After: traffic.After})
	if err != nil {
		return traffic, err
	}
	defer sub.Close()

	records, oldest := make([]byte, 0, 256<<10), time.Duration(0)
	for ; sub.Position() < tip.Head; yield() {
		if records, _, err = sub.Next(ctx, records[:0], cap(records)); err != nil {
			return traffic, err
		}
		for record := range message.Records(records) {
			age := time.Duration(now.UnixNano() - record.Time())
			oldest = max(oldest, age)
			if age <= rateWindow {
				name := sub.Topics().Name(record.Topic())
				v := traffic.Topics[name]
				traffic.Topics[name] = Volume{v.Messages + 1, v.Bytes + uint64(message.Stride(len(record)))}
			}
		}
	}

	if count < tip.Head { // if the whole stream was counted, the full window applies
		traffic.Window = min(max(oldest, time.Millisecond), rateWindow)
	}
	return traffic, nil
}

// branch is the sum of one or more topics.
type branch struct {
	name            string
	subtree         bool
	topics, lastSeq uint64
	all, recent     Volume
}

func (b *branch) add(other branch) {
	b.topics += other.topics
	b.lastSeq = max(b.lastSeq, other.lastSeq)
	b.all = Volume{b.all.Messages + other.all.Messages, b.all.Bytes + other.all.Bytes}
	b.recent = Volume{b.recent.Messages + other.recent.Messages, b.recent.Bytes + other.recent.Bytes}
}

// orders maps the name of each sort order to a function that returns the sort key of a branch. Branches with equal
// keys are sorted by name.
var orders = map[string]func(branch) uint64{
	"bytes":    func(b branch) uint64 { return b.all.Bytes },
	"messages": func(b branch) uint64 { return b.all.Messages },
	"topics":   func(b branch) uint64 { return b.topics },
	"rate":     func(b branch) uint64 { return b.recent.Bytes },
	"last_seq": func(b branch) uint64 { return b.lastSeq },
	"name":     func(branch) uint64 { return 0 },
}

func rankBranches(number func(branch) uint64, limit int) *ranking[branch] {
	return &ranking[branch]{limit: limit, compare: func(a, b branch) int {
		if c := cmp.Compare(number(b), number(a)); c != 0 {
			return c // without reading the names
		}
		return strings.Compare(a.name, b.name)
	}}
}

// Topics is a list of topics that doesn't change, such as a replica.TopicList.
type Topics interface {
	Len() uint32
	At(position uint32) (t replica.Topic, exists bool)
}

// Browse answers a request. It ignores topics outside q.Prefix. q.Limit must be at least 1. The error wraps
// replica.ErrInvalid. Even if a level has millions of children, Browse needs only about two bytes of memory per topic.
func Browse(q *api.BrowseTopicsRequest, topics Topics, traffic Traffic) (*api.BrowseTopicsResponse, error) {
	return browse(q, topics, traffic, 4096)
}

// browse implements Browse. Its first pass over the topics computes the totals of up to firstPass children of the
// prefix. To save memory, it spreads the remaining children over 255 further passes.
func browse(
	q *api.BrowseTopicsRequest, topics Topics, traffic Traffic, firstPass int,
) (*api.BrowseTopicsResponse, error) {
	order := orders[cmp.Or(q.Order, "bytes")]
	if order == nil {
		return nil, fmt.Errorf("%w: order %.40q: want bytes, messages, topics, rate, last_seq or name",
			replica.ErrInvalid, q.Order)
	}
	if q.Areas > MaxAreas {
		return nil, fmt.Errorf("%w: %d areas: want at most %d", replica.ErrInvalid, q.Areas, MaxAreas)
	}

	entries := rankBranches(order, int(q.Limit))
	fastest := rankBranches(orders["rate"], fastestTopics)
	total := branch{name: q.Prefix, subtree: true}
	selected := selector(q)
	weight, picked := orders["bytes"], newSample(samplesPerArea*int(q.Areas))
	if q.Order == "messages" || q.Order == "topics" {
		weight = order
	}

	children, seed := level{index: map[string]int{}}, maphash.MakeSeed()
	var passOf []uint8 // by position; 0 if the first pass has dealt with the topic
	for id := range topics.Len() {
		t, exists := topics.At(id)
		child, inside := selected(t.Name)
		if !exists || !inside {
			continue
		}

		b := traffic.branchOf(t)
		total.add(b)
		if q.Areas > 0 {
			picked.add(b.name, weight(b))
		}
		if b.recent.Messages > 0 {
			fastest.add(b)
		}
		if q.Search != "" {
			entries.add(b)
		} else if !children.add(child, b, firstPass) {
			if passOf == nil {
				passOf = make([]uint8, topics.Len())
			}
			passOf[id] = uint8(1 + maphash.String(seed, child)%math.MaxUint8)
		}
	}

	// All topics of a child have the same pass, so its sum is complete when that pass ends.
	count := children.flush(entries)
	for pass := uint8(math.MaxUint8); pass > 0; pass-- {
		for id := range indexesOf(pass, passOf) {
			t, _ := topics.At(uint32(id))
			child, _ := childOf(q.Prefix, t.Name)
			children.add(child, traffic.branchOf(t), math.MaxInt)
		}
		count += children.flush(entries)
	}

	// The sample chooses the areas of the map, and one more pass computes their exact sums.
	whole := area{branch: branch{name: q.Prefix}}
	if q.Areas > 0 && weight(total) > 0 {
		whole.divide(picked.topics(), float64(weight(total))/float64(q.Areas), maxMapDepth)
		for id := range topics.Len() {
			t, exists := topics.At(id)
			if _, inside := selected(t.Name); exists && inside {
				whole.count(traffic.branchOf(t))
			}
		}
	}

	return &api.BrowseTopicsResponse{
		Map:        whole.parts(traffic),
		Total:      traffic.describe(total)[0],
		Entries:    traffic.describe(entries.sorted()...),
		Fastest:    traffic.describe(fastest.sorted()...),
		EntryCount: cmp.Or(uint64(count), total.topics),
		Window:     api.Duration(traffic.Window),
	}, nil
}

// selector returns a function that reports whether a request counts a topic, and for which child of the prefix.
func selector(q *api.BrowseTopicsRequest) func(name string) (child string, ok bool) {
	search := strings.ToLower(q.Search)
	return func(name string) (string, bool) {
		child, inside := childOf(q.Prefix, name)
		inRange := child >= q.First && (q.Last == "" || child <= q.Last)
		return child, inside && inRange && (search == "" || strings.Contains(strings.ToLower(name), search))
	}
}

// indexesOf ranges over the positions of a byte in a list.
func indexesOf(b byte, list []byte) iter.Seq[int] {
	return func(yield func(int) bool) {
		for at := 0; ; at++ {
			i := bytes.IndexByte(list[at:], b)
			at += i
			if i < 0 || !yield(at) {
				return
			}
		}
	}
}

// level holds the totals for one level of the topic tree: one branch for each child of the prefix.
type level struct {
	sums  []branch
	index map[string]int // into sums
}

// add adds a topic to the totals of the given child. If the child is new and the level already has limit children, add
// does nothing and returns false.
func (l *level) add(child string, topic branch, limit int) bool {
	i, known := l.index[child]
	if !known {
		i = len(l.sums)
		if i == limit {
			return false
		}
		l.index[child] = i
		l.sums = append(l.sums, branch{name: child})
	}
	l.sums[i].add(topic)
	l.sums[i].subtree = l.sums[i].subtree || len(child) < len(topic.name)
	return true
}

// flush moves the children to a ranking, and returns their number.
func (l *level) flush(to *ranking[branch]) (n int) {
	for _, sum := range l.sums {
		to.add(sum)
	}
	clear(l.index)
	n = len(l.sums)
	l.sums = l.sums[:0]
	return n
}

func (t Traffic) branchOf(topic replica.Topic) branch {
	b := branch{name: topic.Name, topics: 1, lastSeq: topic.LastSeq, all: Volume{topic.Messages, topic.Bytes}}
	if topic.LastSeq > t.After { // saves most lookups
		b.recent = t.Topics[topic.Name]
	}
	return b
}

// childOf shortens a name to one level below the prefix, and reports whether it is in the prefix's subtree.
func childOf(prefix, name string) (child string, inside bool) {
	rest, inside := strings.CutPrefix(name, prefix)
	if prefix != "" && rest != "" && inside {
		rest, inside = strings.CutPrefix(rest, "/")
	}
	level, _, _ := strings.Cut(rest, "/")
	return name[:len(name)-len(rest)+len(level)], inside
}

func (t Traffic) describe(branches ...branch) (out []*api.Branch) {
	for _, b := range branches {
		out = append(out, &api.Branch{
			Name: b.name, Subtree: b.subtree, Topics: b.topics, Messages: b.all.Messages, Bytes: b.all.Bytes, LastSeq: b.lastSeq,
			MessageRate: float64(b.recent.Messages) / t.Window.Seconds(), ByteRate: float64(b.recent.Bytes) / t.Window.Seconds(),
		})
	}
	return out
}
