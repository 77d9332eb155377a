package main

import (
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
)

// A source is a publisher that numbers its messages from 1. So a reader needs only one counter per source to notice
// a lost, repeated or reordered message.
var liveSources = []string{"go", "python", "http", "mqtt"}

const (
	liveTopics  = "long/live/"
	bulkTopics  = "long/bulk/"
	bulkSources = 8
	liveBytes   = 100
	bulkBytes   = 1024

	maxHoles    = 1000 // for each reader and source
	maxExamples = 5
)

func bulkNames() (names []string) {
	for i := range bulkSources {
		names = append(names, fmt.Sprint("bulk", i))
	}
	return names
}

// topicOf spreads the messages of a source over 20 topics.
func topicOf(prefix, source string, number uint64) string {
	return fmt.Sprintf("%s%s/%d", prefix, source, number%20)
}

// payloadOf returns "CHECKSUM SOURCE NUMBER FILLER", with about size bytes. It compresses to half of that.
func payloadOf(source string, number uint64, size int) []byte {
	body := fmt.Appendf(nil, "%s %d ", source, number)
	for len(body) < size-16 {
		body = strconv.AppendUint(body, rand.Uint64(), 16)
	}
	return fmt.Appendf(nil, "%08x %s", crc32.ChecksumIEEE(body), body)
}

func parsePayload(payload []byte) (source string, number uint64, ok bool) {
	fields := strings.SplitN(string(payload), " ", 4)
	if len(fields) < 4 || fields[0] != fmt.Sprintf("%08x", crc32.ChecksumIEEE(payload[len(fields[0])+1:])) {
		return "", 0, false
	}
	number, err := strconv.ParseUint(fields[2], 10, 64)
	return fields[1], number, err == nil
}

// ledger compares what the sources have published with what the readers have got. Its memory doesn't grow with the
// number of messages. Safe for concurrent use.
type ledger struct {
	mu      sync.Mutex
	acked   map[string]uint64 // the highest acknowledged number of each source
	tallies []*tally
}

func newLedger() *ledger { return &ledger{acked: map[string]uint64{}} }

func (l *ledger) acknowledge(source string, number uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acked[source] = max(l.acked[source], number)
}

func (l *ledger) acknowledged() map[string]uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.acked)
}

// reader adds a reader that must get all messages of the sources.
func (l *ledger) reader(name string, sources []string) *tally {
	l.mu.Lock()
	defer l.mu.Unlock()
	t := newTally(name)
	for _, s := range sources {
		t.expect(s, 0)
	}
	l.tallies = append(l.tallies, t)
	return t
}

// counts returns the state of all readers.
func (l *ledger) counts() (all []count) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, t := range l.tallies {
		all = append(all, t.count(l.acked))
	}
	return all
}

// reached returns an error unless each reader has got the given number of each of its sources.
func (l *ledger) reached(numbers map[string]uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, t := range l.tallies {
		if c := t.count(numbers); c.Behind > 0 {
			return fmt.Errorf("the reader %q lacks %d messages", c.Reader, c.Behind)
		}
	}
	return nil
}

// count is what one reader has got.
type count struct {
	Reader                                       string
	Received, Lost, Repeated, Reordered, Damaged uint64
	Behind                                       uint64 // acknowledged messages after the last one that it has got
	Examples                                     []string
}

func (c count) wrong() uint64 { return c.Lost + c.Repeated + c.Reordered + c.Damaged }

func (c count) String() string {
	s := fmt.Sprintf("%d received, %d lost, %d repeated, %d reordered, %d damaged, %d outstanding",
		c.Received, c.Lost, c.Repeated, c.Reordered, c.Damaged, c.Behind)
	return strings.Join(append([]string{s}, c.Examples...), "; ")
}

// tally checks the messages of one reader. Safe for concurrent use.
type tally struct {
	mu      sync.Mutex
	sum     count
	sources map[string]*progress
}

type progress struct {
	last  uint64
	holes map[uint64]bool // skipped numbers; they count as lost until they arrive
}

func newTally(reader string) *tally {
	return &tally{sum: count{Reader: reader}, sources: map[string]*progress{}}
}

// expect says that the reader must get the messages of a source after a number. Call it before add.
func (t *tally) expect(source string, after uint64) {
	t.sources[source] = &progress{last: after, holes: map[uint64]bool{}}
}

func (t *tally) add(payload []byte) {
	source, n, ok := parsePayload(payload)
	t.mu.Lock()
	defer t.mu.Unlock()
	t.sum.Received++
	p := t.sources[source]
	switch {
	case !ok || p == nil:
		t.sum.Damaged++
		t.example("nobody has published %.40q", payload)
	case n == p.last+1:
		p.last = n
	case n > p.last:
		t.sum.Lost += n - p.last - 1
		t.example("%s %d came after %d", source, n, p.last)
		for hole := p.last + 1; hole < n && len(p.holes) < maxHoles; hole++ {
			p.holes[hole] = true
		}
		p.last = n
	case p.holes[n]:
		delete(p.holes, n)
		t.sum.Lost--
		t.sum.Reordered++
	default:
		t.sum.Repeated++
		t.example("%s %d came again after %d", source, n, p.last)
	}
}

func (t *tally) example(format string, args ...any) {
	if len(t.sum.Examples) < maxExamples {
		t.sum.Examples = append(t.sum.Examples, fmt.Sprintf(format, args...))
	}
}

func (t *tally) count(acked map[string]uint64) count {
	t.mu.Lock()
	defer t.mu.Unlock()
	c := t.sum
	c.Examples = slices.Clone(c.Examples)
	for source, p := range t.sources {
		c.Behind += acked[source] - min(p.last, acked[source])
	}
	return c
}
