package monitor

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/segments"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// Waste is the bytes that a reader must decode although it doesn't want them, because its topics share blocks with
// others. The console shows it as a measure of how well the files are sorted by topic.

// These constants bound the work of MeasureWaste. Each applies once to the topics, and once to the subtrees.
const (
	// sampleReaders is the size of a sample. Up to sampleTries topics are drawn to find that many readers.
	sampleReaders, sampleTries = 100, 400
	// A reader is left out once it has needed readerIndexBytes of indexes. The sample ends at sampleIndexBytes.
	readerIndexBytes, sampleIndexBytes = 32 << 20, 256 << 20
)

// Files gives access to a node's data files; see replica.Catalog.
type Files interface {
	FileStates() []segments.FileState
	ExplainFiles(filter string, after, until uint64, take func(segments.Plan) error) error
}

// MeasureWaste finds out what readers of a random sample of topics and subtrees would read, from the indexes of the
// files. It covers the newest files up to the first one that isn't on the node's disk, so it makes no request to the
// object store. It calls yield between the steps of its work. It returns the errors of ExplainFiles, or the context's
// error.
func MeasureWaste(ctx context.Context, files Files, topics Topics, yield func()) (*api.Waste, error) {
	m := measurer{ctx: ctx, files: files, yield: yield}
	for i, f := range files.FileStates() {
		if i == 0 {
			m.after = f.First - 1
		}
		m.until = f.Last
		if !f.Here {
			m.after = f.Last
		}
	}

	out := &api.Waste{MeasureTime: timestamppb.Now(), AfterSeq: m.after, LastSeq: m.until}
	names, subtrees := drawFilters(topics)
	var err error
	out.Topics, err = m.sample(names)
	if err != nil {
		return nil, err
	}
	out.Subtrees, err = m.sample(subtrees)
	if err != nil {
		return nil, err
	}
	return out, nil
}

// drawFilters returns distinct topics in random order, and distinct subtrees. Each subtree is a random ancestor of one
// of the topics, so there are large and small ones. The same topics give the same result.
func drawFilters(topics Topics) (names, subtrees []string) {
	random, seen := rand.New(rand.NewPCG(1, 1)), map[string]bool{}
	add := func(list *[]string, filter string) {
		if !seen[filter] {
			seen[filter] = true
			*list = append(*list, filter)
		}
	}

	for _, position := range drawPositions(random, int(topics.Len())) {
		if t, exists := topics.At(uint32(position)); exists {
			add(&names, t.Name)
			if ancestors := strings.Count(t.Name, "/"); ancestors > 0 {
				add(&subtrees, topic.Head(t.Name, 1+random.IntN(ancestors))+"/**")
			}
		}
	}
	return names, subtrees
}

// drawPositions returns all numbers below n in random order. If there are too many, it draws sampleTries of them.
func drawPositions(random *rand.Rand, n int) (positions []int) {
	if n <= sampleTries {
		return random.Perm(n)
	}
	for range sampleTries {
		positions = append(positions, random.IntN(n))
	}
	return positions
}

// measurer measures readers of the seqs (after, until].
type measurer struct {
	ctx          context.Context
	files        Files
	yield        func()
	after, until uint64
}

var errTooCostly = errors.New("the reader needs too many bytes of indexes")

// sample measures the filters in order, until the sample is full or has cost too much. A filter doesn't count if the
// files have no message for it.
func (m measurer) sample(filters []string) (*api.WasteSample, error) {
	out, spent := &api.WasteSample{Total: new(api.ReaderCost)}, uint64(0)
	var readers []*api.ReaderCost
	for _, filter := range filters {
		if len(readers) == sampleReaders || spent >= sampleIndexBytes {
			break
		}

		cost, err := m.measure(filter)
		spent += cost.IndexBytes
		switch {
		case errors.Is(err, errTooCostly):
			out.Omitted++
		case err != nil:
			return nil, err
		case cost.WantedBytes > 0:
			readers = append(readers, cost)
			addCost(out.Total, cost)
		}
	}

	out.Readers = uint32(len(readers))
	if len(readers) == 0 {
		return out, nil
	}
	slices.SortStableFunc(readers, func(a, b *api.ReaderCost) int { return cmp.Compare(a.WasteBytes, b.WasteBytes) })
	out.Median = readers[len(readers)/2]
	out.MostWaste = readers[len(readers)-1]
	out.WorstRatio = slices.MaxFunc(readers, func(a, b *api.ReaderCost) int { return cmp.Compare(a.Ratio, b.Ratio) })
	return out, nil
}

// measure returns the cost of one reader. After an error, it returns the cost so far.
func (m measurer) measure(filter string) (*api.ReaderCost, error) {
	cost := &api.ReaderCost{Filter: filter}
	err := m.files.ExplainFiles(filter, m.after, m.until, func(p segments.Plan) error {
		if p.Files > 0 {
			addCost(cost, &api.ReaderCost{
				Files: uint64(p.Files), FilesAsked: uint64(p.Asked), IndexBytes: p.IndexBytes, BlockBytes: p.Stored,
				DecodedBytes: p.Decoded, WantedBytes: min(p.Bytes.Estimate, p.Decoded),
			})
		}

		m.yield()
		if cost.IndexBytes > readerIndexBytes {
			return errTooCostly
		}
		return m.ctx.Err()
	})
	return cost, err
}

func addCost(sum, c *api.ReaderCost) {
	sum.Files += c.Files
	sum.FilesAsked += c.FilesAsked
	sum.IndexBytes += c.IndexBytes
	sum.BlockBytes += c.BlockBytes
	sum.DecodedBytes += c.DecodedBytes
	sum.WantedBytes += c.WantedBytes
	sum.WasteBytes = sum.DecodedBytes - sum.WantedBytes
	sum.Ratio = float64(sum.DecodedBytes) / float64(max(sum.WantedBytes, 1))
}
