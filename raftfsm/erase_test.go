package raftfsm

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"

	"chorale/internal/access"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/segments"
)

// startJob starts a job that merges all files.
func (f *fixture) startJob() {
	var job segments.Job
	for _, m := range f.history.Manifest().Files {
		job.Inputs = append(job.Inputs, m.Hash)
	}
	f.must(Encode(job))
}

// merge builds the files of the active job.
func (f *fixture) merge() []segments.FileMeta {
	f.tb.Helper()
	job, _ := f.fsm.Job()
	files, err := f.history.Merge(segments.MergeOptions{
		Job: job.Index, Inputs: f.history.Manifest().Files, TrimPoint: job.TrimPoint(),
		Pace: func(int64) error { return nil },
	})
	if err != nil {
		f.tb.Fatal(err)
	}
	return files
}

// compact merges all files.
func (f *fixture) compact() {
	f.startJob()
	job, _ := f.fsm.Job()
	f.must(Encode(f.history.Manifest().Replace(job.Index, job.Inputs, f.merge())))
}

// delete deletes topics that concern no group.
func (f *fixture) delete(c Delete) Result {
	r := f.must(Encode(c))
	f.must(Encode(Release{Seqs: []uint64{r.Removed.End}}))
	return r
}

func (f *fixture) erasures() Erasures {
	e, _ := f.fsm.Erasures()
	return e
}

// TestJobIgnoresLaterDeletions checks that a job leaves out the topics that were forgotten before it, and makes the
// same file whatever happens after its start.
func TestJobIgnoresLaterDeletions(t *testing.T) {
	f := newFixture(t, 1)
	f.publishNames(0, "early", "late", "stays")
	f.publishNames(0, "stays", "late", "early")
	f.build()

	// A topic that is forgotten before the job starts is left out.
	f.delete(Delete{Filter: "early", AsOf: 6})
	f.must(Encode(Forget{Topics: []uint32{0}}))
	f.startJob()
	want := f.merge()
	if len(want) != 1 || want[0].Messages != 4 || want[0].FirstTopic != "late" {
		t.Fatalf("got %+v, want one file without the topic early", want)
	}

	// Nothing after the start changes the job's file.
	for _, step := range []struct {
		name string
		do   func()
	}{
		{"a deletion", func() { f.delete(Delete{Filter: "late", AsOf: 6}) }},
		{"forgetting the topic", func() { f.must(Encode(Forget{Topics: []uint32{1}})) }},
		{"reusing the IDs", func() {
			f.must(Encode(Settings{SegmentBytes: 1 << 20}))
			f.publishNames(0, "new/a", "new/b")
		}},
		{"a restart", f.restartFromSnapshot},
	} {
		step.do()
		if !slices.Equal(f.merge(), want) {
			t.Errorf("after %s, the job makes %+v instead of %+v", step.name, f.merge(), want)
		}
	}
}

func TestRangeWithoutMessages(t *testing.T) {
	f := newFixture(t, 1)
	f.publishNames(0, "a", "a")
	f.build()
	f.delete(Delete{Filter: "a", AsOf: 2})
	for range 2 {
		f.compact()
		if !f.history.Manifest().Files[0].Placeholder() {
			t.Fatalf("got the files %+v, want a placeholder", f.history.Manifest().Files)
		}
	}
	f.publishNames(0, "b")
	f.build()
	f.compact()
	if f.history.Manifest().Files[0].Messages != 2 || f.history.Manifest().Files[0].LastTopic != "b" {
		t.Errorf("got the files %+v, want one with only the deletion and the topic b", f.history.Manifest().Files)
	}
}

// TestErasureLeavesNoNameInTheState has names in the topic table, in tombstones, among the forgotten topics, in a trim
// point, in the manifest, and in the queue.
func TestErasureLeavesNoNameInTheState(t *testing.T) {
	f := newFixture(t, 1<<20)
	rule := retention.Rule{Filter: "SECRET/brief", Age: 1}
	f.must(Encode(SetRules{Rules: []retention.Rule{rule}}))
	f.publishNames(1, "SECRET/brief", "SECRET/deleted", "SECRET/erased", "other")
	f.forgetAll(tick)
	f.must(Encode(SetRules{Rules: []retention.Rule{{Filter: rule.Filter}}}))
	f.delete(Delete{Filter: "SECRET/deleted", AsOf: 4})
	f.publishNames(tick, "SECRET/erased")
	if r := f.delete(Delete{Filter: "SECRET/**", AsOf: 5, Erase: true}); r.Removed.Erasure != 1 {
		t.Fatalf("got %+v", r.Removed)
	}
	f.must(Encode(BeginErasures{Time: 1}))
	if r := f.apply(Encode(EndRewrite{Batch: 1})); !errors.Is(r.Err, ErrErasureStep) {
		t.Errorf("the end of a rewrite, with messages in memory: got %v", r.Err)
	}
	f.build()
	f.compact()
	f.must(Encode(Forget{Topics: []uint32{1, 2}}))
	f.startJob()
	if r := f.apply(Encode(EndRewrite{Batch: 1})); !errors.Is(r.Err, ErrJobActive) {
		t.Errorf("the end of a rewrite during a job: got %v", r.Err)
	}
	job, _ := f.fsm.Job()
	f.must(Encode(CancelJob{Index: job.Index}))
	f.must(Encode(EndRewrite{Batch: 1}))
	snapshot := f.snapshot()
	if at := bytes.Index(snapshot, []byte("SECRET")); at >= 0 {
		t.Errorf("the snapshot has the name: %q", snapshot[max(at-60, 0):at+10])
	}

	behind := newFixture(t, 1<<20) // it still knows the topics
	behind.publishNames(1, "SECRET/brief", "SECRET/deleted", "SECRET/erased", "other")
	if err := behind.restore(snapshot); err != nil || behind.topics.Count() != 2 { // with topic.Deletions
		t.Errorf("a node that is behind has %d topics after the snapshot: %v", behind.topics.Count(), err)
	}
}

// TestRepeatedErasureIsPurged repeats an erasure at each of its steps, as a client does that has lost the answer. The
// repeat's entry has the name, so the nodes must purge their logs up to that entry.
func TestRepeatedErasureIsPurged(t *testing.T) {
	command := Encode(Delete{Filter: "SECRET", Erase: true, Clock: at(0)})
	release := func(f *fixture) { f.must(Encode(Release{Seqs: []uint64{1}})) }
	begin := func(f *fixture) { f.must(Encode(BeginErasures{Time: 1})) }
	rewrite := func(f *fixture) {
		f.build()
		f.must(Encode(EndRewrite{Batch: f.erasures().Begun().Number}))
	}
	finish := func(f *fixture) { f.must(Encode(FinishErasures{Batch: f.erasures().Begun().Number})) }

	for name, steps := range map[string][]func(*fixture){
		"released early": {release, begin, rewrite, finish},
		"released late":  {begin, rewrite, finish, release},
	} {
		for before := range len(steps) + 1 {
			t.Run(fmt.Sprintf("%s, after %d steps", name, before), func(t *testing.T) {
				f := newFixture(t, 1<<20)
				f.must(command)
				for _, step := range steps[:before] {
					step(f)
				}

				if again := f.must(command).Removed; again != (Removed{End: 1, Erasure: 1}) {
					t.Errorf("the repeat gave %+v", again)
				}
				repeatIndex := f.index

				for _, step := range steps[before:] {
					step(f)
				}
				if len(f.erasures().Queue) > 0 {
					begin(f)
					rewrite(f)
				}

				if e := f.erasures(); len(e.Queue) > 0 || e.BatchOf(1).Index < repeatIndex {
					t.Errorf("no purge covers the repeat in entry %d: %+v", repeatIndex, e)
				}
				if bytes.Contains(f.snapshot(), []byte("SECRET")) {
					t.Error("the snapshot has the name")
				}
			})
		}
	}
}

func TestBatchesOfErasures(t *testing.T) {
	f := newFixture(t, 1<<20)
	erase := func() { f.delete(Delete{Filter: "a", AsOf: f.fsm.End(), Erase: true}) }
	check := func(what string, rewriting, waiting int, due int64) {
		t.Helper()
		e := f.erasures()
		next := Erasure{Number: e.Count + uint64(1-min(waiting, 1))}
		if len(e.Rewriting()) != rewriting || len(e.Waiting()) != waiting ||
			e.Due(next, Settings{EraseInterval: 100}) != due {
			t.Errorf("%s: got %+v, want %d rewriting, and %d waiting until %d", what, e, rewriting, waiting, due)
		}
	}

	erase()
	erase()
	check("the first batch is due at once", 0, 2, 0)

	// A third erasure arrives while the first batch is being rewritten.
	f.must(Encode(RecordBackup{Backup{Place: "old", Index: f.index}}))
	f.must(Encode(BeginErasures{Time: 5}))
	erase()
	check("the next one waits", 2, 1, 105)
	f.must(Encode(BeginErasures{Time: 6}))
	check("it is urgent", 2, 1, 0)
	if r := f.apply(Encode(FinishErasures{Batch: 1, Time: 7})); !errors.Is(r.Err, ErrErasureStep) {
		t.Errorf("done before the rewrite: got %v", r.Err)
	}

	// The second batch can begin as soon as that rewrite ends.
	f.build()
	f.must(Encode(EndRewrite{Batch: 1}))
	f.must(Encode(RecordBackup{Backup{Place: "new", Index: f.index}}))
	f.must(Encode(BeginErasures{Time: 8}))
	check("it doesn't wait for the purge", 1, 0, 108)

	// Only the old backup has messages of the first batch. Both have those of the second.
	f.must(Encode(FinishErasures{Batch: 1, Time: 9}))
	e := f.erasures()
	if got := e.Keeping(e.Batches[0]); e.Batches[0].Done != 9 || e.Unfinished().Number != 2 ||
		len(got) != 1 || got[0].Place != "old" || len(e.Keeping(e.Batches[1])) != 2 {
		t.Errorf("got %+v", e)
	}
}

func TestQueueOfErasuresIsLimited(t *testing.T) {
	f := newFixture(t, 1<<20)
	tenant := f.token(access.Credential{}, "tenant", "a/**")

	for n := 0; f.apply(Encode(Delete{By: tenant, Filter: fmt.Sprint("a/*/", n), Erase: true})).Err == nil; n++ {
	}
	if bytes := sizeOfQueue(f.erasures().Queue); bytes < maxQueueBytes*9/10 || bytes > maxQueueBytes {
		t.Errorf("the tenant has queued %d bytes, want almost %d", bytes, maxQueueBytes)
	}
	if f.erasures().Permitted == 0 {
		t.Error("the next batch isn't urgent")
	}

	const name = "a/x/y"
	f.publishNames(0, name)
	r := f.apply(Encode(Delete{By: tenant, Filter: "a/*/y", AsOf: 1, Erase: true}))
	if !errors.Is(r.Err, ErrErasuresFull) || f.fsm.LastSeqOf(name) == 0 {
		t.Errorf("a refused erasure: got %v, and the last seq %d", r.Err, f.fsm.LastSeqOf(name))
	}
}

// TestRepeatsAreLimitedLikeErasures repeats more finished erasures than the queue holds. They must make the next batch
// urgent, or they would keep new erasures out for a whole interval.
func TestRepeatsAreLimitedLikeErasures(t *testing.T) {
	const batches, erasuresPerBatch = 3, maxQueueBytes / patternBytes * 2 / 5
	f := newFixture(t, 1<<20)
	var commands []Delete
	for batch := range uint64(batches) {
		var release Release
		for range erasuresPerBatch {
			c := Delete{Filter: fmt.Sprint("a/*/", len(commands)), Erase: true, Clock: at(0)}
			commands = append(commands, c)
			release.Seqs = append(release.Seqs, f.must(Encode(c)).Removed.End)
		}
		f.must(Encode(release))
		f.must(Encode(BeginErasures{Time: 1}))
		f.build()
		f.must(Encode(EndRewrite{Batch: batch + 1}))
	}

	var err error
	for _, c := range commands {
		c.Clock = at(tick)
		err = f.apply(Encode(c)).Err
	}

	must.Fail(t, err, ErrErasuresFull)
	if e := f.erasures(); f.fsm.queuedBytes > maxQueueBytes || e.PermitTime != at(tick).Time {
		t.Errorf("the queue has %d bytes, and was last permitted at %d", f.fsm.queuedBytes, e.PermitTime)
	}
}
