package compactor

import (
	"cmp"
	"math"
	"slices"
	"sort"
)

// bundle is a store under construction: topics that will be in the same file.
type bundle struct {
	// readers estimates how many readers need the bundle. A single topic starts with 1. Each step up the tree adds 1, for
	// the reader of a subtree. A merged bundle has the sum of its parts.
	readers    float64
	bytes      float64
	head, tail int32 // linked list of topics through grouping.next
	sibling    int32 // next bundle that waits at the same node
}

// closeness lists the factors that Adaptive tries. At every node except the root, two bundles are merged only if the merge
// adds less waste than factor × price (see grouping). A factor of 1 keeps the topics of a subtree together. A small factor
// leaves them free to be grouped with topics of similar size from other subtrees.
var closeness = [...]float64{1, 0.1, 0.01}

// The search for a price stops when budget - budget/precision <= stores <= budget.
const precision = 500

// Adaptive computes the split that compactions use. It divides the topics among stores to minimize waste: the unwanted
// bytes that readers of topics and subtrees must read. budget is the maximum number of stores, and must be at least 1.
func Adaptive(t *Tree, budget int) Split {
	if budget >= len(t.Topics) {
		return PerTopic(t)
	}
	var best Split
	bestWaste := math.Inf(1)
	g := newGrouping(t)
	price := 1e6
	for _, c := range closeness {
		var s Split
		s, price = g.search(budget, c, price)
		topics, subtrees := ReadCosts(t, s)
		if waste := topics.SumWaste + subtrees.SumWaste; waste < bestWaste {
			best, bestWaste = s, waste
		}
	}
	return best
}

// grouping groups topics into stores for a given price. The price is how many bytes of waste an extra store must save.
type grouping struct {
	tree    *Tree
	least   float64 // bytes of the smallest topic; any merge adds at least this much waste per reader
	next    []int32 // topic → next topic of its bundle, or -1
	waiting []int32 // node → first bundle waiting there, or -1
	bundles []bundle
	closed  []bundle
	meet    []bundle // the bundles at the current node
	groups  leastWeight
}

func newGrouping(t *Tree) *grouping {
	g := &grouping{
		tree: t, least: math.Inf(1),
		next: make([]int32, len(t.Topics)), waiting: make([]int32, len(t.parent)),
	}
	for _, v := range t.Topics {
		g.least = min(g.least, float64(v.Bytes))
	}
	return g
}

// search finds the lowest price per store that keeps the number of stores within the budget. It returns the split and the
// price. The argument "near" is the first price to try.
//
// The search doubles its step until it has one price that is too low and one that is high enough. Then it interpolates on a
// log-log scale, because the number of stores is roughly a power of the price. Every third step is a bisection, in case the
// interpolation converges slowly.
func (g *grouping) search(budget int, closeness, near float64) (Split, float64) {
	var low, high probe // low.stores > budget >= high.stores, once set
	var found Split
	at, step := log2(near), 0.7
	for tries := 0; tries < 80; tries++ {
		p := probe{at, g.group(exp2(at), closeness)}
		if p.stores > budget {
			low = p
		} else {
			high, found = p, g.split()
		}
		switch {
		case p.stores <= budget && p.stores >= budget-budget/precision:
			return found, exp2(at)
		case high.stores == 0:
			at, step = low.logPrice+step, step*2
		case low.stores == 0:
			at, step = high.logPrice-step, step*2
		case high.logPrice-low.logPrice < 1e-9:
			return found, exp2(high.logPrice)
		default:
			at = between(low, high, budget, tries%3 == 0)
		}
	}
	return found, exp2(high.logPrice)
}

// probe is the number of stores for one price.
type probe struct {
	logPrice float64
	stores   int
}

// between returns the next price to try, as a logarithm. The conversion to float64 prevents a fused
// multiply-add, which would make the split depend on the processor.
func between(low, high probe, budget int, halve bool) float64 {
	share := 0.5
	if !halve {
		top, bottom := log2(float64(low.stores)), log2(float64(high.stores))
		share = (top - log2(float64(budget)-float64(budget)/(2*precision))) / (top - bottom)
	}
	return low.logPrice + float64((high.logPrice-low.logPrice)*min(max(share, 0.02), 0.98))
}

// log2 approximates the binary logarithm of x > 0, plus a constant, by reading the bits of x as an integer. It avoids
// math.Log, whose result may depend on the processor, because all nodes must find the same split.
func log2(x float64) float64 { return float64(math.Float64bits(x)) / (1 << 52) }

// exp2 is the inverse of log2.
func exp2(x float64) float64 { return math.Float64frombits(uint64(x * (1 << 52))) }

// group builds the bundles for one price and returns how many there are.
func (g *grouping) group(price, closeness float64) int {
	t := g.tree
	g.bundles, g.closed = g.bundles[:0], g.closed[:0]
	for i := range g.next {
		g.next[i] = -1
	}
	for i := range g.waiting {
		g.waiting[i] = -1
	}
	for node := len(t.parent) - 1; node >= 0; node-- {
		g.gather(int32(node))
		if node == 0 {
			g.closed = append(g.closed, g.groups.solve(g.meet, price, g.next)...)
			break
		}
		if len(g.meet) > 1 {
			g.meet = g.groups.solve(g.meet, price*closeness, g.next)
		}
		g.rise(t.parent[node], price)
	}
	return len(g.closed)
}

// gather collects the bundles of a node's children, and the topic that ends at the node.
func (g *grouping) gather(node int32) {
	g.meet = g.meet[:0]
	for b := g.waiting[node]; b >= 0; b = g.bundles[b].sibling {
		g.meet = append(g.meet, g.bundles[b])
	}
	if topic := g.tree.topic[node]; topic >= 0 {
		g.meet = append(g.meet, bundle{
			readers: 1, bytes: float64(g.tree.Topics[topic].Bytes), head: topic, tail: topic,
		})
	}
}

// rise passes the current node's bundles up to its parent. A bundle is closed instead if even its cheapest possible merge
// would waste more than the price of a store. A closed bundle becomes a store and gets no more topics.
func (g *grouping) rise(parent int32, price float64) {
	for _, b := range g.meet {
		b.readers++
		if b.bytes+float64(b.readers*g.least) > price {
			g.closed = append(g.closed, b)
			continue
		}
		b.sibling = g.waiting[parent]
		g.waiting[parent] = int32(len(g.bundles))
		g.bundles = append(g.bundles, b)
	}
}

// split returns the split that g.group computed last. Stores are numbered in the order of their first topic.
func (g *grouping) split() Split {
	s := Split{Stores: len(g.closed), StoreOf: make([]int32, len(g.tree.Topics))}
	for i, b := range g.closed {
		for topic := b.head; topic >= 0; topic = g.next[topic] {
			s.StoreOf[topic] = int32(i)
		}
	}
	return s.renumbered()
}

func (s Split) renumbered() Split {
	number := make([]int32, s.Stores)
	for i := range number {
		number[i] = -1
	}
	used := int32(0)
	for i, store := range s.StoreOf {
		if number[store] < 0 {
			number[store] = used
			used++
		}
		s.StoreOf[i] = number[store]
	}
	return s
}

// leastWeight groups bundles at the lowest cost. A group costs the price of a store, plus the bytes that
// its readers read and don't want.
//
// leastWeight sorts the bundles by bytes per reader. Each group consists of bundles that are consecutive in that order. If
// each bundle is a single topic, this is optimal: swapping two out-of-order topics between groups never raises the cost. For
// larger bundles it is a heuristic.
//
// The costs have the Monge property: if the end of a group moves forward, the best start for that group never moves back. So
// a queue of candidate starts is enough (Hirschberg and Larmore, "The least weight subsequence problem", 1987).
type leastWeight struct {
	// Element j of these slices describes the first j bundles.
	readers, bytes []float64 // the sums of their readers and of their bytes
	own            []float64 // the sum of readers × bytes of each bundle: what would be read if none were merged
	best           []float64 // the lowest cost of grouping them
	from           []int32   // where the last group starts in that cheapest grouping

	queue []candidate
	out   []bundle
	price float64
}

// candidate is a possible start of a group. queue[i].start is the best start for a group whose end is in
// [queue[i].since, queue[i+1].since).
type candidate struct{ start, since int32 }

// solve finds the cheapest grouping and returns one merged bundle per group. It overwrites the input slice, and joins the
// bundles' topic lists by updating next[topic].
func (p *leastWeight) solve(in []bundle, price float64, next []int32) []bundle {
	if len(in) < 2 {
		return in
	}
	slices.SortFunc(in, byBytesPerReader)
	p.prepare(in, price)
	n := int32(len(in))
	p.queue = append(p.queue[:0], candidate{0, 1})
	first := 0
	for j := int32(1); j <= n; j++ {
		for first+1 < len(p.queue) && p.queue[first+1].since <= j {
			first++
		}
		p.from[j] = p.queue[first].start
		p.best[j] = p.cost(p.from[j], j)
		if j < n {
			p.offer(j, n, first)
		}
	}
	return p.merge(in, next)
}

func byBytesPerReader(a, b bundle) int {
	x, y := float64(a.bytes*b.readers), float64(b.bytes*a.readers)
	if x != y {
		return cmp.Compare(x, y)
	}
	return cmp.Compare(a.head, b.head)
}

func (p *leastWeight) prepare(in []bundle, price float64) {
	n := len(in) + 1
	p.price = price
	p.readers = append(p.readers[:0], make([]float64, n)...)
	p.bytes = append(p.bytes[:0], make([]float64, n)...)
	p.own = append(p.own[:0], make([]float64, n)...)
	p.best = append(p.best[:0], make([]float64, n)...)
	p.from = append(p.from[:0], make([]int32, n)...)
	for i, b := range in {
		p.readers[i+1] = p.readers[i] + b.readers
		p.bytes[i+1] = p.bytes[i] + b.bytes
		p.own[i+1] = p.own[i] + float64(b.readers*b.bytes)
	}
}

// cost returns the cost of the first j bundles if the last group consists of the bundles [start, j). The conversion to
// float64 prevents a fused multiply-add, which would make the split depend on the processor.
func (p *leastWeight) cost(start, j int32) float64 {
	product := float64((p.readers[j] - p.readers[start]) * (p.bytes[j] - p.bytes[start]))
	return p.best[start] + p.price + product - (p.own[j] - p.own[start])
}

// offer adds j to the queue as a possible start of later groups, and removes the candidates that j beats.
func (p *leastWeight) offer(j, n int32, first int) {
	for len(p.queue) > first+1 {
		last := p.queue[len(p.queue)-1]
		since := max(last.since, j+1)
		if p.cost(j, since) > p.cost(last.start, since) {
			break
		}
		p.queue = p.queue[:len(p.queue)-1]
	}
	last := p.queue[len(p.queue)-1]
	since := max(last.since, j+1)
	since += int32(sort.Search(int(n+1-since), func(i int) bool {
		end := since + int32(i)
		return p.cost(j, end) <= p.cost(last.start, end)
	}))
	if since <= n {
		p.queue = append(p.queue, candidate{j, since})
	}
}

func (p *leastWeight) merge(in []bundle, next []int32) []bundle {
	p.out = p.out[:0]
	for end := int32(len(in)); end > 0; {
		start := p.from[end]
		b := in[start]
		for _, other := range in[start+1 : end] {
			next[b.tail] = other.head
			b.tail = other.tail
			b.readers += other.readers
			b.bytes += other.bytes
		}
		p.out = append(p.out, b)
		end = start
	}
	return in[:copy(in, p.out)]
}
