package subscription

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/segments"
	"chorale/segments/files"
	"chorale/segments/manifest"
	"chorale/segments/objects"
	"chorale/segments/objects/cold"

	"github.com/hashicorp/raft"
)

// TestDirectReadAgainstModel compares small reads with the reader of everything, which always scans, and with a list
// of the messages. Meanwhile topics expire, are deleted, erased and forgotten, and files are merged or become cold.
//
// The seeds scale the limits of a direct read, so that the same reads take one window, several, or scans.
func TestDirectReadAgainstModel(t *testing.T) {
	fromFiles := 0
	for seed := range uint64(9) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s := newShop(t, seed)
			for range 120 {
				s.change()
				s.compare()
			}
			fromFiles += s.fromFiles
		})
	}
	if fromFiles < 100 {
		t.Errorf("only %d loads were direct reads of files", fromFiles)
	}
}

// shop is a node with orders of a few customers, and its model.
type shop struct {
	*follower
	rng  *rand.Rand
	disk *disk.Mem
	cold *cold.Client

	kept      []stored // the model
	merged    *segments.Edit
	copies    map[segments.Hash][]byte // of the stores, as another node has them
	slow      *Subscription            // reads a little after each change
	fromFiles int
}

// stored is a message. Its payload begins with its seq.
type stored struct {
	Seq   uint64
	Topic string
}

var shopRules = []retention.Rule{{Filter: "shop/0/**", Bytes: 1}, {Filter: "shop/1/1", Bytes: 1}}

func newShop(t *testing.T, seed uint64) *shop {
	s := &shop{rng: rand.New(rand.NewPCG(seed, 1)), disk: disk.NewMem(seed), copies: map[segments.Hash][]byte{}}
	s.cold = must.Get(cold.New(objects.Dir{FS: disk.NewMem(1)}, s.disk, 1<<20, 1<<30))
	t.Cleanup(s.cold.Close)

	s.follower = newFollowerOf(t, segments.Options{
		FS: s.disk.Mount(), Cold: s.cold, Go: func(f func()) { go f() }, CacheBytes: 1 << (14 + seed%3*4),
		DirectBytes: [...]int{0, 16 << 10, 4 << 10}[seed/3%3],
	})
	s.commit(raftfsm.Encode(raftfsm.SetRules{Rules: shopRules}))
	s.commit(raftfsm.Encode(raftfsm.SetRetention{Retention: raftfsm.Retention{Bytes: 1}}))
	return s
}

// propose commits a command that may find nothing to remove.
func (s *shop) propose(entry []byte) {
	s.log = append(s.log, raft.Log{Index: uint64(len(s.log) + 1), Term: s.term, Data: entry})
	err := s.state.Apply(&s.log[s.applied]).(raftfsm.Result).Err
	s.applied++
	if !errors.Is(err, raftfsm.ErrNotExpired) && !errors.Is(err, raftfsm.ErrDeletedAlready) {
		must.OK(s.t, err)
	}
}

func (s *shop) someTopic() string { return fmt.Sprintf("shop/%d/%d", s.rng.IntN(6), s.rng.IntN(12)) }

func (s *shop) someFilter() string {
	return [...]string{
		s.someTopic(), fmt.Sprintf("shop/%d/**", s.rng.IntN(6)), fmt.Sprintf("shop/*/%d", s.rng.IntN(12)),
	}[s.rng.IntN(3)]
}

// someFilters returns a filter with 0, 1, 3, 7 or 15 further topics.
func (s *shop) someFilters() []string {
	list := []string{s.someFilter()}
	for range 1<<s.rng.IntN(5) - 1 {
		list = append(list, s.someTopic())
	}
	return list
}

func (s *shop) change() {
	history := s.source.History
	switch k := s.rng.IntN(20); {
	case k < 9:
		s.publishSome()
	case k < 12:
		s.mergeSome()
	case k < 13:
		s.deleteSome(false)
	case k < 14:
		s.deleteSome(true)
	case k < 15:
		rule := shopRules[s.rng.IntN(len(shopRules))]
		s.propose(raftfsm.Encode(raftfsm.Trim{Points: []raftfsm.RulePoint{{Rule: rule, Seq: s.someSeq() + 1}}}))
	case k < 16:
		s.propose(raftfsm.Encode(raftfsm.Expire{Oldest: s.someSeq() / 4}))
	case k < 17:
		s.forget()
	case k < 18:
		s.evictOldest()
	case k < 19:
		s.repair()
	default:
		history.NewIndexWarmer().Warm(s.source.Tip.First(), func() error { return nil })
	}

	points := append(slices.Clone(s.state.TrimPoints().List()), retention.TrimPoint{Filter: "**", Seq: s.state.Oldest()})
	for _, p := range points {
		s.remove(p.Filter, p.Seq)
	}
}

func (s *shop) someSeq() uint64 { return s.rng.Uint64N(s.state.End() + 1) }

// remove takes the matching messages before a seq out of the model.
func (s *shop) remove(filter string, before uint64) {
	f := must.Get(topic.ParseFilters(filter))
	s.kept = slices.DeleteFunc(s.kept, func(m stored) bool { return m.Seq < before && f.Match(m.Topic) })
}

// publishSome publishes about half a segment.
func (s *shop) publishSome() {
	var b message.Builder
	for i := range uint64(1 + s.rng.IntN(120)) {
		m := stored{s.state.End() + 1 + i, s.someTopic()}
		payload := fmt.Append(nil, m.Seq, " ", strings.Repeat("x", s.rng.IntN(1000)))
		b.Add(0, message.Entry{Topic: m.Topic, Draft: message.Draft{Payload: payload}})
		s.kept = append(s.kept, m)
	}
	s.commit(raftfsm.EncodePublish(s.clock, [][]byte{b.Encode(nil, message.ProducerID{})}))

	if history := s.source.History; must.Get(history.BuildOne()) && len(history.Proposals()) > 0 {
		s.commit(raftfsm.Encode(segments.Edit{Add: history.Proposals()}))
	}
}

// deleteSome deletes topics. An erasure also rewrites all files, and purges the memory.
func (s *shop) deleteSome(erase bool) {
	filter := [...]string{s.someTopic(), fmt.Sprintf("shop/%d/**", s.rng.IntN(6))}[s.rng.IntN(2)]
	s.remove(filter, s.state.End()+1)
	s.commit(raftfsm.Encode(raftfsm.Delete{Filter: filter, AsOf: s.state.End(), Clock: s.clock, Erase: erase}))

	if history := s.source.History; erase {
		s.finishMerge()
		s.merge(history.Manifest().Ranges())
		s.finishMerge()
		history.DetachReaders()
		history.ClearCache()
	}
}

// forget frees the IDs of the topics that have no messages left.
func (s *shop) forget() {
	var ids []uint32
	for id := range s.source.Topics.Len() {
		name := s.source.Topics.Name(id)
		if strings.HasPrefix(name, "shop/") && !slices.ContainsFunc(s.kept, func(m stored) bool { return m.Topic == name }) {
			ids = append(ids, id)
		}
	}
	s.propose(raftfsm.Encode(raftfsm.Forget{Topics: ids}))
}

// mergeSome begins a merge, or finishes the one that is under way. Sometimes this node then lacks the stores, and
// must read the inputs until it is repaired.
func (s *shop) mergeSome() {
	if s.merged == nil {
		ranges := s.source.History.Manifest().Ranges()
		s.merge(ranges[s.rng.IntN(len(ranges)+1):])
		return
	}

	if s.rng.IntN(2) == 0 {
		must.OK(s.t, s.source.History.DeleteUnneeded())
		must.Get(s.source.History.BuildOne())
	}
	s.finishMerge()
}

func (s *shop) merge(ranges []segments.Range) {
	if len(ranges) == 0 {
		return
	}
	s.repair()

	var inputs []segments.FileMeta
	var hashes []segments.Hash
	for _, r := range ranges {
		for _, m := range r.Files {
			inputs, hashes = append(inputs, m), append(hashes, m.Hash)
		}
	}

	history := s.source.History
	stores := must.Get(history.Merge(segments.MergeOptions{
		Inputs: inputs, Cuts: []string{"shop/1/5", "shop/4"}[:s.rng.IntN(3)], GatherBytes: 1,
		TrimPoint: s.state.TrimPoints().InFile(s.state.Topics()), Pace: func(int64) error { return nil },
	}))
	for _, m := range stores {
		s.copies[m.Hash], _ = s.disk.ReadFile("data/" + m.Name()) // a store that is unchanged may be cold
	}
	s.merged = new(history.Manifest().Replace(0, hashes, stores))
}

// finishMerge installs the edit of a merge. It is refused if an input has expired meanwhile.
func (s *shop) finishMerge() {
	if s.merged == nil {
		return
	}

	_, mismatch := s.source.History.Install(*s.merged)
	must.OK(s.t, mismatch)
	s.merged = nil
	if !s.source.History.Readable() { // cold inputs don't stay
		s.repair()
	}
}

func (s *shop) repair() {
	for _, m := range s.source.History.Missing() {
		download := must.Get(must.Get(files.OpenDownloads(s.disk, "downloads")).Resume(m))
		must.Get(download.Write(s.copies[m.Hash]))
		must.OK(s.t, s.source.History.Import(download))
	}
}

// evictOldest moves the oldest local file to the object store.
func (s *shop) evictOldest() {
	s.repair()
	history := s.source.History
	i := slices.IndexFunc(history.Files(), func(f segments.FileState) bool { return !f.Stored && !f.Placeholder() })
	if i < 0 {
		return
	}

	m, bucket := history.Manifest().Files[i], history.Manifest().Bucket
	source, _, err := history.OpenFile(m.Hash)
	must.OK(s.t, err)
	object, err := s.cold.Upload(s.t.Context(), bucket.Key(strings.Repeat("c", 32), m), m, source)
	must.OK(s.t, errors.Join(err, source.Close()))

	upload := manifest.NewUpload(m, object)
	s.commit(raftfsm.Encode(segments.ObjectEdit{Version: bucket.Version, Add: []manifest.Upload{upload}}))
	history.RaiseLocalFrom(m.Last + 1)
	history.Evict(m, object.Key)
}

func (s *shop) compare() {
	everything := s.open(Request{Filters: []string{"**"}})
	s.expect(s.readUpTo(everything, s.state.End(), 1<<20), s.want(everything, 0, s.state.End()))

	for range 3 {
		after := s.someSeq() * s.rng.Uint64N(2)
		small := s.open(Request{Filters: s.someFilters(), After: after})
		s.expect(s.readUpTo(small, s.state.End(), 1<<s.rng.IntN(20)), s.want(small, after, s.state.End()))
		s.compareLoad(s.someTopic())
	}
	s.compareLatest()

	if s.slow == nil || s.slow.Position() == s.state.End() {
		s.slow = s.open(Request{Filters: []string{s.someFilter()}})
	}
	after := s.slow.Position()
	got := s.readUpTo(s.slow, min(after+1, s.state.End()), 3000)
	s.expect(got, s.want(s.slow, after, s.slow.Position()))
}

// compareLatest reads the latest values, or resumes a read of earlier ones.
func (s *shop) compareLatest() {
	q, at := Request{Filters: s.someFilters(), FromLatest: true}, s.state.End()
	if resumes := s.rng.IntN(2) == 0; resumes {
		at = s.someSeq()
		q = Request{Filters: q.Filters, After: s.rng.Uint64N(at + 1), Latest: at}
	}
	sub := s.open(q)

	all, values := s.want(sub, q.After, s.state.End()), map[string]uint64{}
	for _, m := range all {
		if m.Seq <= at {
			values[m.Topic] = m.Seq
		}
	}
	want := slices.DeleteFunc(all, func(m stored) bool { return m.Seq < values[m.Topic] })
	s.expect(s.readUpTo(sub, s.state.End(), 1<<s.rng.IntN(20)), want)
}

func (s *shop) expect(got, want []stored) {
	s.t.Helper()
	if !slices.Equal(got, want) { // must.Equal is slow for long lists
		must.Equal(s.t, got, want)
	}
}

// want returns the model's messages in (after, last] that a subscription matches.
func (s *shop) want(sub *Subscription, after, last uint64) (list []stored) {
	for _, m := range s.kept {
		if m.Seq > after && m.Seq <= last && sub.filters.Match(m.Topic) {
			list = append(list, m)
		}
	}
	return list
}

// readUpTo reads until the subscription has passed a seq.
func (s *shop) readUpTo(sub *Subscription, seq uint64, limit int) (list []stored) {
	for sub.Position() < seq {
		records, p, err := sub.Next(s.t.Context(), nil, limit)
		if err != io.EOF {
			must.OK(s.t, err)
		}
		if p.Count > 1 && len(records) > limit {
			s.t.Fatalf("%d messages have %d bytes, but the limit is %d", p.Count, len(records), limit)
		}
		list = append(list, s.decode(records, sub.Topics().Name)...)
	}
	return list
}

func (s *shop) decode(records []byte, name func(id uint32) string) (list []stored) {
	for r := range message.Records(records) {
		if err := r.Check(); err != nil || !strings.HasPrefix(string(r.Payload()), fmt.Sprint(r.Seq(), " ")) {
			s.t.Fatalf("message %d has the payload %.20q; error: %v", r.Seq(), r.Payload(), err)
		}
		list = append(list, stored{r.Seq(), name(r.Topic())})
	}
	return list
}

// compareLoad reads all of a topic, its last messages, or only the last one.
func (s *shop) compareLoad(name string) {
	want := slices.DeleteFunc(slices.Clone(s.kept), func(m stored) bool { return m.Topic != name })
	if len(want) == 0 {
		return
	}
	last := want[len(want)-1].Seq
	after := [...]uint64{0, s.rng.Uint64N(last), last - 1}[s.rng.IntN(3)]
	want = slices.DeleteFunc(want, func(m stored) bool { return m.Seq <= after })

	reader := must.Get(s.ReadTopic(name, after, last, segments.Owner{}, time.Time{}))
	defer reader.Close()
	var records []byte
	for !reader.Done() {
		records = must.Get(reader.Next(s.t.Context(), records, 1<<s.rng.IntN(20)))
	}
	s.expect(s.decode(records, s.source.Topics.Name), want)

	// An impatient reader returns a beginning of the same records, up to its version.
	impatient := must.Get(s.ReadTopic(name, after, last, segments.Owner{Impatient: true}, time.Time{}))
	defer impatient.Close()
	var quick []byte
	for err := error(nil); err != segments.ErrMustWait && !impatient.Done(); {
		must.OK(s.t, err)
		quick, err = impatient.Next(s.t.Context(), quick, len(records))
	}
	records, _ = cutAfter(records, 0, impatient.Version())
	must.Equal(s.t, string(quick), string(records))

	if impatient.Done() && want[0].Seq < s.source.History.Manifest().End() && want[0].Seq < s.source.Tip.First() {
		s.fromFiles++
	}
}
