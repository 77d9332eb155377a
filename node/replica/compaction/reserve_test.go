package compaction

import (
	"errors"
	"math/rand/v2"
	"syscall"
	"testing"

	"chorale/compactor"
	"chorale/internal/disk"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/admission"
	"chorale/raftfsm"
	"chorale/segments"

	"github.com/hashicorp/go-hclog"
)

// historyOnDisk returns a history with two segments of the given size. Their messages have one topic, and don't
// compress.
func historyOnDisk(t *testing.T, mem *disk.Mem, topics *topic.Table, id uint32, segmentBytes int) *segments.History {
	h := must.Get(segments.Open(segments.Options{FS: mem.Mount(), Dir: "segments", Topics: topics, MaxSealed: 2}))
	random, payload := rand.NewChaCha8([32]byte{}), make([]byte, 1<<10)

	seq := uint64(0)
	for range 2 {
		for range segmentBytes / len(payload) {
			seq++
			must.Get(random.Read(payload))
			h.Append(message.NewRecord(message.Draft{Payload: payload}, id, seq, seq-1, int64(seq)))
		}
		h.Publish()
		must.OK(t, h.Cut())
		for must.Get(h.BuildOne()) {
		}

		refused, mismatch := h.Install(segments.Edit{Add: h.Proposals()})
		must.OK(t, errors.Join(refused, mismatch))
	}
	return h
}

// TestJobsLeaveTheReserve builds jobs whose stores don't fit. Nothing measures the disk meanwhile, as when a job is
// faster than the checks of the space monitor, so only the job's own count of its bytes can stop it in time.
//
// A merge must leave the reserve, and a rewrite half of it. The test allows a quarter less, because the count is
// coarse. With a full disk, the Raft log couldn't even store the entry that cancels the job.
func TestJobsLeaveTheReserve(t *testing.T) {
	const reserve, segmentBytes = 4 << 20, 6 << 20
	for name, c := range map[string]struct {
		inputs   int
		wantFree int64
	}{
		"rewrite": {inputs: 1, wantFree: reserve / 4},
		"merge":   {inputs: 2, wantFree: reserve * 3 / 4},
	} {
		t.Run(name, func(t *testing.T) {
			mem, topics := disk.NewMem(1), topic.NewTable()
			id, _ := topics.Intern([]byte("a/b"))
			history := historyOnDisk(t, mem, topics, id, segmentBytes)

			// The disk reports less space than it has, so that it doesn't stop the job itself.
			mem.Limit("segments", 1<<30)
			hidden := mem.Space().Free - reserve*3/2
			space := func() (disk.Space, error) {
				return disk.Space{Total: mem.Space().Total - hidden, Free: mem.Space().Free - hidden}, nil
			}

			b := Builder{
				State:     raftfsm.New(raftfsm.Options{Topics: topics, History: history}),
				History:   history,
				Space:     disk.NewSpaceMonitor(space, func() int64 { return 0 }, reserve, hclog.NewNullLogger()),
				Pressure:  new(Pressure),
				Builds:    NewBuilds(),
				Admission: admission.NewQueue(admission.Virtual{}),
				Log:       hclog.NewNullLogger(),
			}
			b.throttle = compactor.NewThrottle(0, b.Pressure.Get)

			job := raftfsm.ActiveJob{Index: 1, Spared: []retention.TopicPoint{{ID: id, Seq: 2}}} // one message has expired
			for _, f := range history.Manifest().Files[:c.inputs] {
				job.Inputs = append(job.Inputs, f.Hash)
			}
			must.OK(t, errors.Join(b.tryBuild(t.Context(), newBuild(job, history.Manifest()))))

			must.Fail(t, b.Builds.Result(job.Index).Failed, syscall.ENOSPC)
			if free := b.Space.Status().Free; free < c.wantFree || free > c.wantFree+reserve/2 {
				t.Errorf("the job has stopped with %d bytes free, and the reserve is %d", free, reserve)
			}
		})
	}
}
