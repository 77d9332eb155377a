package node_test

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/internal/wait"
	. "chorale/node"
	"chorale/raftfsm"
	"chorale/segments/format"
)

// lineage is a cluster of one node, which is replaced by restored ones.
type lineage struct {
	*client.Client
	t      *testing.T
	config Config
	at     Addresses
	stop   func() error
}

func newLineage(t *testing.T) *lineage {
	l := &lineage{t: t, config: single(t, t.TempDir())}
	l.config.SegmentBytes, l.config.FanOut = MinSegmentBytes, 2
	l.start()
	return l
}

func (l *lineage) must(err error) {
	l.t.Helper()
	must.OK(l.t, err)
}

func (l *lineage) start() {
	l.at, l.stop = boot(l.t, l.config)
	c := must.Get(client.Dial([]string{l.at.API}, client.Options{}))
	l.t.Cleanup(func() { c.Close() })
	l.Client = c
}

func (l *lineage) backUp() string {
	dir := l.t.TempDir()
	backUp(l.t, l.at.API, dir)
	return dir
}

func (l *lineage) restore(backup string) {
	l.must(errors.Join(l.Close(), l.stop()))
	l.config.Dir = l.t.TempDir()
	l.must(restoreTo(l.t, backup, l.config.Dir, l.config.ID))
	l.start()
}

func (l *lineage) publish(messages ...client.Message) (first uint64, err error) {
	p := must.Get(l.Publisher(client.PublisherOptions{}))
	defer p.Close(l.t.Context())
	ack, err := p.PublishAtomic(l.t.Context(), messages...).Wait(l.t.Context())
	return ack.Seq, err
}

func (l *lineage) status() *api.GetStatusResponse {
	return must.Get(admin.New(l.Client).Status(l.t.Context(), l.at.API))
}

func (l *lineage) until(what string, ok func() bool) {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), patience)
	defer cancel()
	if !wait.Until(ctx, 10*time.Millisecond, ok) {
		l.t.Fatalf("timeout: %s", what)
	}
}

// TestNumbersAreNotReused restores a backup twice, then a newer one, and then twice the backup of a restored cluster.
func TestNumbersAreNotReused(t *testing.T) {
	t.Parallel()
	l, ctx := newLineage(t), t.Context()
	highest := map[string]uint64{}
	use := func() (backup string) {
		t.Helper()
		used := map[string]uint64{"seq": must.Get(l.publish(client.Message{Topic: "a"}))}
		id := must.Get(client.NamedProducer("p"))
		must.Get(must.Get(l.Publisher(client.PublisherOptions{Producer: id})).Open(ctx))
		used["instance"] = must.Get(dial(t, l.at.API).GetProducer(ctx, &api.GetProducerRequest{ProducerId: id[:]})).Instance
		for g := range l.Groups(ctx, client.DescribeOptions{}) {
			if g.Slots[0].Owner != "" && len(l.status().Jumps) > 0 {
				t.Errorf("a lease of the old cluster still holds: %+v", g.Slots[0])
			}
		}
		done := errors.New("done")
		group := client.GroupOptions{Name: fmt.Sprint("g", used["seq"]), Filters: []string{"a"}}
		if err := l.JoinGroup(ctx, group, func(_ context.Context, c *client.Lease) error {
			used["lease"], backup = c.Token, l.backUp()
			return done
		}); !errors.Is(err, done) {
			t.Fatal(err)
		}
		for kind, n := range used {
			if n <= highest[kind] || n >= 1<<53 {
				t.Errorf("the %s %d follows %d", kind, n, highest[kind])
			}
		}
		highest = used
		// An instance takes a random step, which can be a quarter of a second ahead of the clock.
		l.until("the clock has passed the instance", func() bool {
			return must.Get(raftfsm.View{}.Successor(time.Now(), 0)).FirstSeq > used["instance"]
		})
		return backup
	}
	older, newer := use(), use()
	var restored string
	for _, backup := range []string{older, older, newer} {
		l.restore(backup)
		restored = use()
	}
	if testing.Short() {
		return
	}
	for range 2 {
		l.restore(restored)
		use()
	}
}

// jumpModel has the stream that a lineage must deliver.
type jumpModel struct {
	*lineage
	rng    *rand.Rand
	seqs   []uint64
	topics map[uint64]string
	ends   []uint64 // both ends of all jumps
	lost   []uint64
}

// TestAcrossJumps compares random reads of all kinds with a model, while a cluster is restored again and again. The
// first jump is at the start of the stream, and two others are adjacent.
func TestAcrossJumps(t *testing.T) {
	t.Parallel()
	seed := rand.Uint64()
	t.Log("seed", seed)
	m := &jumpModel{lineage: newLineage(t), rng: rand.New(rand.NewPCG(seed, 0)), topics: map[uint64]string{}}
	generations := []int{0, 5, 0, 3}
	if testing.Short() {
		generations = []int{3}
	}
	for _, atomicBatches := range generations {
		m.grow(atomicBatches)
		backup, end := m.backUp(), m.status().LastSeq
		m.lost = append(m.lost, must.Get(m.publish(client.Message{Topic: "lost"})))
		m.restore(backup)
		m.ends = append(m.ends, end, m.status().LastSeq)
		m.compare()
	}
	m.grow(5)
	m.until("all merges are done", func() bool { return m.status().History.Backlog == 0 })
	m.compare()
	if testing.Short() {
		return
	}
	m.examineFiles()
	m.must(m.stop())
	m.start()
	m.compare()
	m.eraseAndExpire()
}

// grow publishes atomic batches of about half a segment.
func (m *jumpModel) grow(atomicBatches int) {
	for range atomicBatches {
		messages := make([]client.Message, 150+m.rng.IntN(100))
		for i := range messages {
			messages[i] = client.Message{
				Topic: fmt.Sprintf("t/%d/%d", m.rng.IntN(3), m.rng.IntN(99)), Payload: make([]byte, 200),
			}
		}
		seq := must.Get(m.publish(messages...))
		for _, one := range messages {
			m.seqs = append(m.seqs, seq)
			m.topics[seq] = one.Topic
			seq++
		}
	}
}

func (m *jumpModel) position() uint64 {
	if len(m.seqs) == 0 || m.rng.IntN(2) == 0 {
		return m.ends[m.rng.IntN(len(m.ends))]
	}
	return m.seqs[m.rng.IntN(len(m.seqs))]
}

// between returns the matching seqs in (after, until].
func (m *jumpModel) between(filter string, after, until uint64) []uint64 {
	return slices.DeleteFunc(slices.Clone(m.seqs), func(seq uint64) bool {
		return seq <= after || seq > until || !topic.Covers(filter, m.topics[seq])
	})
}

func (m *jumpModel) expect(what string, read iter.Seq2[client.Delivery, error], want []uint64) {
	m.t.Helper()
	var got []uint64
	for d, err := range read {
		m.must(err)
		got = append(got, d.Seq)
	}
	if !slices.Equal(got, want) {
		m.t.Fatalf("%s: got %d, want %d", what, got, want)
	}
}

func (m *jumpModel) read(filter string, from client.Start, until uint64) iter.Seq2[client.Delivery, error] {
	o := client.SubscribeOptions{Filters: []string{filter}, From: from, Until: client.AtSeq(until)}
	return must.Get(m.Subscribe(m.t.Context(), o)).Messages(m.t.Context())
}

func (m *jumpModel) compare() {
	for range 10 {
		filter := []string{"t/**", "t/1/**", "t/2/7", "**"}[m.rng.IntN(4)]
		a, b := m.position(), m.position()
		m.compareReads(filter, min(a, b), max(a, b))
		m.compareCounts(filter, a)
	}
	m.refusesLost()
}

func (m *jumpModel) compareReads(filter string, after, until uint64) {
	ctx, end := m.t.Context(), m.status().LastSeq
	what, want := fmt.Sprintf(" %s in (%d, %d]", filter, after, until), m.between(filter, after, until)
	m.expect("forwards"+what, m.read(filter, client.AfterSeq(after), until), want)
	slices.Reverse(want)
	o := client.BackwardOptions{Filters: []string{filter}, From: client.AfterSeq(after), Until: client.AtSeq(until)}
	m.expect("backwards"+what, m.Backward(ctx, o), want)
	o.Where = "seq > 0" // its pages are bounded
	m.expect("a search"+what, m.Backward(ctx, o), want)

	all, n := m.between(filter, 0, end), 1+m.rng.IntN(2000)
	m.expect("the last"+what, m.read(filter, client.Last(uint64(n)), end), all[max(len(all)-n, 0):])
	m.expect("by time"+what, m.read(filter, client.FromTime(time.Unix(1, 0)), end), all)
	values, latest := m.between(filter, 0, until), map[string]uint64{}
	for _, seq := range values {
		latest[m.topics[seq]] = seq
	}
	values = slices.DeleteFunc(values, func(seq uint64) bool { return latest[m.topics[seq]] != seq })
	m.expect("the values"+what, m.read(filter, client.Latest(), until), values)
}

func (m *jumpModel) compareCounts(filter string, after uint64) {
	ctx, end, filters := m.t.Context(), m.status().LastSeq, []string{filter}
	want, all := uint64(len(m.between(filter, after, end))), uint64(len(m.between("**", after, end)))
	must.Get(m.CreateGroup(ctx, client.GroupOptions{Name: "g", Filters: filters, From: client.AfterSeq(after)}))
	lag := must.Get(m.Group(ctx, "g", client.DescribeOptions{Lag: true})).Lag
	if n := lag.Messages; n.Low > want || n.High < want || n.High > all || lag.Loss != client.LossNone {
		m.t.Fatalf("the lag of %s after %d is %+v, want %d", filter, after, lag, want)
	}
	must.Get(m.DeleteGroup(ctx, "g"))

	o := client.SubscribeOptions{Filters: filters, From: client.AfterSeq(after)}
	var explained uint64
	for r, err := range admin.New(m.Client).Explain(ctx, o) {
		m.must(err)
		for _, p := range r.Parts {
			explained += p.LastSeq - p.FirstSeq + 1
		}
	}
	sub := must.Get(m.Subscribe(ctx, o))
	defer sub.Close()
	if distance := sub.Distance(after, end); distance != all || explained != all {
		m.t.Fatalf("after %d, the distance is %d, and the parts have %d seqs; want %d", after, distance, explained, all)
	}
}

// refusesLost uses the seqs of lost messages.
func (m *jumpModel) refusesLost() {
	ctx, all := m.t.Context(), []string{"**"}
	for _, seq := range m.lost {
		_, subscribing := m.Subscribe(ctx, client.SubscribeOptions{Filters: all, From: client.AfterSeq(seq)})
		_, creating := m.CreateGroup(ctx, client.GroupOptions{Name: "lost", Filters: all, From: client.AfterSeq(seq)})
		_, getting := m.Get(ctx, "lost", client.GetOptions{At: client.AtSeq(seq)})
		for i, err := range []error{subscribing, creating, getting} {
			if !errors.Is(err, client.ErrOutOfRange) {
				m.t.Fatalf("call %d with the lost seq %d: %v", i, seq, err)
			}
		}
		unchanged := &client.Unchanged{Filters: []string{"lost"}, Since: seq}
		if _, err := m.publish(client.Message{Topic: "lost", Unchanged: unchanged}); err == nil {
			m.t.Fatalf("a condition with the lost seq %d holds", seq)
		}
	}
}

func (m *jumpModel) examineFiles() {
	dir := os.DirFS(m.backUp())
	for _, name := range must.Get(fs.Glob(dir, "segments/*.seg")) {
		b := string(must.Get(fs.ReadFile(dir, name)))
		m.must(format.Examine(strings.NewReader(b), int64(len(b)), name).Err())
	}
}

// eraseAndExpire rewrites the files on both sides of the jumps, and then lets the jumps expire.
func (m *jumpModel) eraseAndExpire() {
	ctx, a := m.t.Context(), admin.New(m.Client)
	number := must.Get(a.Erase(ctx, "t/0/**")).Erasure
	m.must(a.BeginErasures(ctx))
	m.until("the erasure is done", func() bool { return must.Get(a.Erasure(ctx, number)).State == api.ErasureBatch_DONE })
	end := m.status().LastSeq
	m.expect("after the erasure", m.read("t/1/**", client.First(), end), m.between("t/1/**", 0, end))

	m.restore(m.backUp())
	first := must.Get(m.publish(client.Message{Topic: "t/1/1", Payload: make([]byte, MinSegmentBytes)}))
	must.Get(m.publish(client.Message{Topic: "t/1/2"}))
	must.Get(admin.New(m.Client).SetRetention(ctx, admin.RetentionPolicy{Filter: "**", MaxBytes: 1}))
	m.until("the jumps have expired", func() bool { return m.status().OldestSeq == first })
	m.expect("an expired jump is no gap", m.read("t/**", client.AfterSeq(end), first), []uint64{first})
	m.refusesLost()
}
