package compactor

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/segments"

	"pgregory.net/rapid"
)

// tester is what testing.TB and rapid.T have in common, as far as needed.
type tester interface {
	Helper()
	Fatal(args ...any)
	Fatalf(format string, args ...any)
}

// history is a node's history on a disk of its own, beside a slice of all messages.
type history struct {
	t      tester
	disk   *disk.Mem
	topics *topic.Table
	log    *segments.History
	all    []message.Record
	last   map[uint32]uint64
	warned []error
}

func newHistory(t tester, seed uint64) *history {
	h := &history{t: t, disk: disk.NewMem(seed), topics: topic.NewTable(), last: make(map[uint32]uint64)}
	h.open()
	return h
}

func (h *history) check(err error) {
	h.t.Helper()
	must.OK(h.t, err)
}

func (h *history) open() {
	h.t.Helper()
	var err error
	h.log, err = segments.Open(segments.Options{
		FS: h.disk.Mount(), Dir: "data", Topics: h.topics, MaxSealed: 2, Go: func(f func()) { go f() },
		Warn: func(err error) { h.warned = append(h.warned, err) },
	})
	h.check(err)
}

// restart simulates a power cut. The manifest and synced data survive. All messages must be in files.
func (h *history) restart() {
	h.t.Helper()
	m := h.log.Manifest()
	h.disk.Crash()
	h.open()
	h.check(h.log.Restore(m, m.End()+1))
}

// segment appends messages and makes a file of them.
func (h *history) segment(rng *rand.Rand, messages int) {
	h.t.Helper()
	for range messages {
		name := fmt.Sprintf("p%d/t%d", rng.IntN(3), rng.IntN(1+rng.IntN(30)))
		payload := make([]byte, rng.IntN(1+rng.IntN(400)))
		for i := range payload {
			payload[i] = byte(rng.IntN(4))
		}
		h.append(name, payload, int64(len(h.all)+1)/3)
	}
	h.cut()
}

// append appends a message and returns the size of its record.
func (h *history) append(name string, payload []byte, at int64) int {
	seq := uint64(len(h.all) + 1)
	id, _ := h.topics.Intern([]byte(name))
	r := message.NewRecord(message.Draft{Payload: payload}, id, seq, h.last[id], at)
	h.last[id] = seq
	h.all = append(h.all, r)
	h.log.Append(r)
	return message.Stride(len(r))
}

// cut makes a file of what was appended.
func (h *history) cut() {
	h.t.Helper()
	h.log.Publish()
	h.check(h.log.Cut())
	for more := true; more; {
		var err error
		more, err = h.log.BuildOne()
		h.check(err)
	}
	h.install(segments.Edit{Add: h.log.Proposals()})
}

func (h *history) install(e segments.Edit) {
	h.t.Helper()
	refused, mismatch := h.log.Install(e)
	h.check(refused)
	h.check(mismatch)
}

// read returns the messages that match a filter, from both the history and the model.
func (h *history) read(filter string, after uint64) (got, want []uint64) {
	h.t.Helper()
	filters, err := topic.ParseFilters(filter)
	h.check(err)
	r := h.log.NewReader(topic.NewSelection(h.topics, filters), after)
	defer r.Close()
	for at := after; at < h.log.End(); {
		b, p, err := r.Read(nil, 4<<10)
		h.check(err)
		at = p.Scanned
		for len(b) > 0 {
			var rec message.Record
			rec, b, err = message.Split(b)
			h.check(err)
			if seq := rec.Seq(); seq > uint64(len(h.all)) || !bytes.Equal(rec, h.all[seq-1]) {
				h.t.Fatalf("record %d is another one", seq)
			}
			got = append(got, rec.Seq())
		}
	}
	for _, r := range h.all[min(after, uint64(len(h.all))):] {
		if filters.Match(h.topics.Name(r.Topic())) {
			want = append(want, r.Seq())
		}
	}
	return got, want
}

// same compares the history with the model.
func (h *history) same() {
	h.t.Helper()
	for _, filter := range []string{"**", "p1/**", "p0/t0", "p2/t7", "*/t1", "none"} {
		for _, after := range []uint64{h.log.Oldest() - 1, h.log.End() / 2, h.log.End() - min(3, h.log.End())} {
			if after+1 < h.log.Oldest() {
				continue
			}
			if got, want := h.read(filter, after); !slices.Equal(got, want) {
				h.t.Fatalf("%s behind %d: read %v, want %v", filter, after, got, want)
			}
		}
	}
}

// plan returns a job for the ranges [from, from+n) of the manifest.
func (h *history) plan(from, n, stores int) segments.Job {
	h.t.Helper()
	task := Task{From: from, To: from + n, Stores: stores}
	job, err := NewJob(context.Background(), h.log, Ranges(h.log.Manifest()), task, Retention{})
	h.check(err)
	return job
}

var fullSpeed = Work{Pace: func(context.Context, int64) error { return nil }}

var errInterrupted = errors.New("interrupted")

// build runs a job. Each interruption first aborts it after that many bytes, with an error or a power cut.
func (h *history) build(p segments.Job, interruptions ...int64) []segments.FileMeta {
	h.t.Helper()
	for i, left := range interruptions {
		_, err := Build(context.Background(), h.log, 0, p, keepAll, Work{Pace: func(_ context.Context, bytes int64) error {
			if left -= bytes; left < 0 {
				return errInterrupted
			}
			return nil
		}})
		if err != nil && !errors.Is(err, errInterrupted) {
			h.t.Fatal(err)
		}
		if i%2 == 0 {
			h.restart()
		}
	}
	files, err := Build(context.Background(), h.log, 0, p, keepAll,
		Work{Pace: fullSpeed.Pace, Parallel: 1 + len(interruptions)})
	h.check(err)
	return files
}

// folder is all data files by name.
func (h *history) folder() map[string]string {
	h.t.Helper()
	list, err := h.disk.List("data")
	h.check(err)
	out := make(map[string]string)
	for _, f := range list {
		b, err := h.disk.ReadFile("data/" + f.Name())
		h.check(err)
		out[f.Name()] = string(b)
	}
	return out
}

// TestBuildIsDeterministic checks that a job writes the same bytes on every node, however often it is
// interrupted and however many stores are written at a time, and preserves the messages.
func TestBuildIsDeterministic(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		seed := rapid.Uint64().Draw(t, "seed")
		rounds := rapid.IntRange(1, 4).Draw(t, "plans")
		one, two := newHistory(t, 1), newHistory(t, 2)
		for _, h := range []*history{one, two} {
			rng := rand.New(rand.NewPCG(seed, 0))
			for range 1 + rng.IntN(6) {
				h.segment(rng, 1+rng.IntN(150))
			}
		}
		for range rounds {
			ranges := len(one.log.Manifest().Ranges())
			from := rapid.IntRange(0, ranges-1).Draw(t, "from")
			n := rapid.IntRange(1, ranges-from).Draw(t, "ranges")
			p := one.plan(from, n, rapid.IntRange(1, 12).Draw(t, "stores"))
			breaks := rapid.SliceOfN(rapid.Int64Range(0, 60_000), 0, 3).Draw(t, "interruptions")
			added := one.build(p)
			if other := two.build(p, breaks...); !slices.Equal(added, other) {
				t.Fatalf("the plan gives %v here, %v there", added, other)
			}
			if len(added) > p.Stores() {
				t.Fatalf("%d stores, at most %d were planned", len(added), p.Stores())
			}
			one.same()
			for _, h := range []*history{one, two} {
				h.install(segments.Edit{Remove: p.Inputs, Add: added})
				h.same()
				_, err := h.log.BuildOne() // lets go of the replaced files
				h.check(err)
				h.check(h.log.DeleteUnneeded())
				if missing := h.log.Missing(); len(missing) > 0 {
					t.Fatalf("missing: %v", missing)
				}
			}
			files := one.folder()
			if len(files) != len(one.log.Manifest().Files) {
				t.Fatalf("%d files in the folder, %d in the manifest", len(files), len(one.log.Manifest().Files))
			}
			for name, want := range two.folder() {
				if files[name] != want {
					t.Fatalf("%s differs", name)
				}
			}
		}
	})
}

// TestExpiredSubtree checks that the subtree of a retention rule gets stores of its own. When it has expired, a rewrite
// must not read the blocks of the other stores.
func TestExpiredSubtree(t *testing.T) {
	h := newHistory(t, 1)
	rng := rand.New(rand.NewPCG(1, 2))
	for range 3 {
		h.segment(rng, 200)
	}
	r := Retention{Rules: []retention.Rule{{Filter: "p1/**", Age: 1}}}
	job, err := NewJob(t.Context(), h.log, Ranges(h.log.Manifest()), Task{From: 0, To: 3, Stores: 1}, r)
	h.check(err)
	h.install(segments.Edit{Remove: job.Inputs, Add: h.build(job)})
	before := h.log.Manifest().Files
	if len(before) != 3 || topic.Ancestor(before[1].FirstTopic, before[1].LastTopic) != "p1" {
		t.Fatalf("got the stores %+v", before)
	}
	read := int64(0)
	points := retention.NewTrimPoints([]retention.TrimPoint{{Filter: "p1/**", Seq: 500}})
	after, err := Build(t.Context(), h.log, 0, h.plan(0, 1, 1), points.OfTopic, Work{
		Pace: func(_ context.Context, bytes int64) error {
			read += bytes
			return nil
		},
	})
	h.check(err)
	if len(after) != 3 || after[0] != before[0] || after[2] != before[2] || after[1].Bytes > before[1].Bytes/2 ||
		read > 2*before[1].Bytes {
		t.Errorf("%d bytes were read to make %+v", read, after)
	}
}

// A plan whose inputs are not in the manifest is impossible, at once.
func TestBuildImpossible(t *testing.T) {
	h := newHistory(t, 1)
	rng := rand.New(rand.NewPCG(1, 1))
	for range 3 {
		h.segment(rng, 20)
	}
	whole := h.plan(0, 3, 2)
	for name, p := range map[string]segments.Job{
		"no inputs":      {},
		"unsorted cuts":  {Inputs: whole.Inputs, Cuts: []string{"a-b", "a/b"}},
		"invalid cut":    {Inputs: whole.Inputs, Cuts: []string{""}},
		"unknown":        {Inputs: []segments.Hash{{1}}},
		"not in a row":   {Inputs: []segments.Hash{whole.Inputs[0], whole.Inputs[2]}},
		"beyond the end": {Inputs: append(whole.Inputs[2:3:3], segments.Hash{1})},
	} {
		if _, err := Build(context.Background(), h.log, 0, p, keepAll, fullSpeed); !errors.Is(err, ErrImpossible) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// TestTiers checks that merging 16 files with a fan-out of 2 leaves at most two runs, of which one has a high tier.
func TestTiers(t *testing.T) {
	h := newHistory(t, 1)
	rng := rand.New(rand.NewPCG(1, 1))
	s := Settings{FanOut: 2, RangeBytes: 1 << 40, StoreBytes: 1 << 10, MaxStores: 3}
	for range 16 {
		h.segment(rng, 30)
		for {
			task, due := nextDue(h.log.Manifest(), s)
			if !due {
				break
			}
			p := h.plan(task.From, task.To-task.From, task.Stores)
			h.install(segments.Edit{Remove: p.Inputs, Add: h.build(p)})
		}
	}
	if ranges := Ranges(h.log.Manifest()); len(ranges) > 2 || ranges[0].Tier < 4 {
		t.Errorf("got %d ranges, and the first has tier %d", len(ranges), ranges[0].Tier)
	}
	h.same()
}

func keepAll(uint32, string) uint64 { return 0 }

// TestNewJobIsCanceled checks that NewJob looks at its context while it goes through many topics.
func TestNewJobIsCanceled(t *testing.T) {
	h := newHistory(t, 1)
	for i := range 5000 {
		h.append(fmt.Sprintf("p/t%d", i), nil, 1)
	}
	h.cut()

	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := NewJob(ctx, h.log, Ranges(h.log.Manifest()), Task{From: 0, To: 1, Stores: 2}, Retention{})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want %v", err, context.Canceled)
	}
}
