package compactor

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// This file tests Plan against a model of a cluster that knows only sizes and times. A stream runs for weeks, jobs take
// time and space, retention deletes old ranges, and faults happen. subtrees_test.go adds the policies of subtrees.

const (
	gib       = 1 << 30
	day, week = 24 * time.Hour, 7 * 24 * time.Hour

	// The messages are those of 100,000 accounts. A segment has this many.
	segmentMessages = 123_000
	// These are the bytes of a message: uncompressed, in a segment, in a row group, and also in a projection.
	recordBytes, segmentedBytes, groupedBytes, projectedBytes = 136, 60, 45, 80
	// reserve is the free space at which a node stops taking messages.
	reserve = gib
	// The result of a first merge is too short for a projection.
	projectedMessages = 9 * segmentMessages
)

// model is a stream and its compaction.
type model struct {
	State
	t   *testing.T
	rng *rand.Rand
	now time.Duration

	// perWeek is the number of messages. With officeHours, they all arrive from 8:00 to 18:00 on Monday to Friday.
	perWeek     float64
	officeHours bool
	// mergeRate is the bytes of inputs per second that each job manages.
	mergeRate float64
	// diskBytes is the space above the reserve.
	diskBytes int64
	// projectedBytes is the size of a message in both orders.
	projectedBytes int64
	// fails, if not nil, says whether a job that ends now has failed.
	fails func(inputs size) bool
	// subtrees divide the stream.
	subtrees []*subtree

	contents    map[int64]content // of each range, by its FirstTime
	marks       []mark            // the end of each segment
	files       uint32            // how many were written
	nextSegment time.Duration
	jobs        []modelJob
	failures    []modelFailure

	decision          Decision
	messages, written float64 // the messages published, and how often one was written to a data file
	stopped           bool    // the disk is full, so that publishers wait
}

// modelFailure is the pause after a failed job.
type modelFailure struct{ until time.Duration }

func (modelFailure) Error() string { return "the model lets it fail" }

type modelJob struct {
	inputs    size // its firstTime identifies the first range; unlike an index, that stays valid
	output    content
	written   size // only the new files
	took, end time.Duration
}

func newModel(t *testing.T, perWeek float64) *model {
	return &model{
		State: State{Settings: DefaultSettings(), SegmentBytes: 16 * mib},
		t:     t, rng: rand.New(rand.NewPCG(1, 1)),
		perWeek: perWeek, mergeRate: 32 * mib, diskBytes: math.MaxInt64 - reserve, projectedBytes: projectedBytes,
		subtrees: []*subtree{{share: 1}}, contents: map[int64]content{},
	}
}

// run lets time pass, and calls check after each event.
func (m *model) run(d time.Duration, check func()) {
	for end := m.now + d; m.now < end; {
		m.now = m.nextSegment
		for _, j := range m.jobs {
			m.now = min(m.now, j.end)
		}
		for _, f := range m.failures {
			m.now = min(m.now, f.until)
		}

		m.clearFailures()
		m.endJobs()
		if m.now == m.nextSegment {
			m.publish()
		}
		m.expire()
		m.expireSubtrees()
		m.plan()

		if check != nil {
			check()
		}
	}
}

// publish adds the next segment if the disk has space for it. Like a node, it first aborts the merges.
func (m *model) publish() {
	isFull := func() bool { return m.storedBytes()+segmentMessages*segmentedBytes > m.diskBytes }
	if isFull() {
		m.jobs = slices.DeleteFunc(m.jobs, func(j modelJob) bool {
			isMerge := j.inputs.ranges > 1
			if isMerge {
				m.fail(j)
			}
			return isMerge
		})
	}

	m.stopped = isFull()
	if m.stopped {
		m.nextSegment = m.now + time.Minute
	} else {
		m.addSegment()
	}
}

func (m *model) addSegment() {
	messages := segmentMessages + m.rng.Uint64N(1000)
	r := Range{Messages: messages, QuietBytes: int64(messages) * recordBytes, LastTime: int64(m.now)}
	if len(m.Ranges) > 0 {
		r.FirstTime = m.Ranges[len(m.Ranges)-1].LastTime + 1
	}
	r.LastTime = max(r.LastTime, r.FirstTime)

	c := content{from: m.messages, to: m.messages + float64(messages), messageBytes: segmentedBytes}
	c.stores = []store{{hash: m.newHash(), parts: slices.Repeat([]float64{1}, len(m.subtrees)), messages: c.to - c.from}}
	m.setContent(&r, c)
	m.Ranges = append(m.Ranges, r)
	m.messages = c.to
	m.written += float64(messages)
	m.marks = append(m.marks, mark{m.now, m.messages})

	takes := time.Duration(float64(week) * segmentMessages / m.perWeek)
	if rate := m.decision.Pressure.PublishRate; rate > 0 {
		takes = max(takes, time.Duration(m.SegmentBytes)*time.Second/time.Duration(rate))
	}
	if m.officeHours {
		m.nextSegment = afterOfficeHours(m.now, takes/168*50)
	} else {
		m.nextSegment = m.now + takes
	}
}

// afterOfficeHours returns the time at which so many office hours have passed since now. A week has 50.
func afterOfficeHours(now, hours time.Duration) time.Duration {
	for {
		morning := now/day*day + 8*time.Hour
		evening := morning + 10*time.Hour
		if isWorkday := now%week < 5*day; isWorkday && now < evening {
			now = max(now, morning)
			if now+hours <= evening {
				return now + hours
			}
			hours -= evening - now
		}
		now = now/day*day + day
	}
}

func (m *model) plan() {
	m.FreeBytes = max(m.diskBytes-m.storedBytes(), 0)
	m.RewriteBytes = max(m.diskBytes+reserve/2-m.storedBytes(), 0)
	m.ActiveJobs = len(m.jobs)
	m.decision = Plan(m.State)

	task := m.decision.Next
	if task.Len() == 0 {
		return
	}
	for i := task.From; i < task.To; i++ {
		r := &m.Ranges[i]
		if mustNotMerge := !isAvailable(*r) || r.MergeFailure != nil || r.Uploaded; task.Len() > 1 && mustNotMerge {
			m.t.Fatalf("%v: a merge uses %+v", m.now, r)
		}
		r.Active = true
	}
	if len(m.jobs) == 0 {
		m.RewroteLast = task.Len() == 1
	}

	j := modelJob{inputs: sizeOf(m.Ranges[task.From:task.To])}
	readBytes := j.inputs.bytes
	if rewritesRun := task.Len() == 1 && m.Ranges[task.From].Tier > 0; rewritesRun {
		j.output, j.written, readBytes = m.rewritten(task)
	} else {
		j.output, j.written = m.merged(task)
	}
	j.took = time.Duration(float64(readBytes) / m.mergeRate * float64(time.Second))
	j.end = m.now + j.took
	m.jobs = append(m.jobs, j)

	if m.storedBytes() > m.diskBytes+reserve/2 && j.inputs.ranges == 1 {
		m.t.Fatalf("%v: a rewrite uses more than half of the reserve", m.now)
	}
	m.plan() // another job may overtake it
}

// storedBytes returns the size of all files, as if the active jobs had already written theirs.
func (m *model) storedBytes() int64 {
	bytes := sizeOf(m.Ranges).bytes
	for _, j := range m.jobs {
		bytes += j.written.bytes
	}
	return bytes
}

// inputsOf returns the indexes of a job's ranges.
func (m *model) inputsOf(j modelJob) (from, to int) {
	from = slices.IndexFunc(m.Ranges, func(r Range) bool { return r.FirstTime == j.inputs.firstTime })
	return from, from + j.inputs.ranges
}

func (m *model) endJobs() {
	m.jobs = slices.DeleteFunc(m.jobs, func(j modelJob) bool {
		if j.end > m.now {
			return false
		}
		if m.fails != nil && m.fails(j.inputs) {
			m.fail(j)
			return true
		}

		r := Range{Tier: 2, Messages: j.inputs.messages, FirstTime: j.inputs.firstTime, LastTime: j.inputs.lastTime}
		if j.output.messageBytes == groupedBytes {
			r.Tier, r.QuietBytes = 1, int64(j.output.messages())*recordBytes
		}
		m.setContent(&r, j.output)

		from, to := m.inputsOf(j)
		m.Ranges = slices.Replace(m.Ranges, from, to, r)
		m.written += float64(j.written.messages)
		return true
	})
}

// fail ends a merge without a result.
func (m *model) fail(j modelJob) {
	failure := modelFailure{until: m.now + PauseAfterFailure(j.took)}
	from, to := m.inputsOf(j)
	for i := from; i < to; i++ {
		m.Ranges[i].Active, m.Ranges[i].MergeFailure = false, failure
	}
	m.failures = append(m.failures, failure)
}

func (m *model) clearFailures() {
	over := modelFailure{until: m.now}
	if !slices.Contains(m.failures, over) {
		return
	}

	m.failures = slices.DeleteFunc(m.failures, func(f modelFailure) bool { return f == over })
	for i, r := range m.Ranges {
		if r.MergeFailure == over {
			m.Ranges[i].MergeFailure = nil
		}
	}
}

// expire deletes the oldest ranges if retention keeps none of their messages.
func (m *model) expire() {
	for len(m.Ranges) > 1 && !m.Ranges[0].Active {
		tooOld := m.KeepAge > 0 && m.Ranges[0].LastTime < int64(m.now)-m.KeepAge
		tooMany := m.KeepBytes > 0 && sizeOf(m.Ranges[1:]).bytes >= m.KeepBytes
		if !tooOld && !tooMany {
			return
		}
		m.Ranges = m.Ranges[1:]
	}
}

func (m *model) runs() (n int) {
	for _, r := range m.Ranges {
		if r.Tier > 0 {
			n++
		}
	}
	return n
}

// excess returns by which fraction the files are larger than retention asks for. For an age, it compares the expired
// bytes with those of a full week.
func (m *model) excess() float64 {
	if m.KeepBytes > 0 {
		return float64(sizeOf(m.Ranges).bytes)/float64(m.KeepBytes) - 1
	}
	return float64(sizeOf(m.Ranges).messages)/m.perWeek - 1
}

// TestWeeksWithRetention checks the runs and the disk space at every moment. The runs of the first week can be larger,
// because the planner has no history from which to estimate what retention will keep.
func TestWeeksWithRetention(t *testing.T) {
	for _, millions := range []float64{3, 10, 40, 160, 430} { // the last one is 32 GiB
		for _, limit := range []string{"age", "bytes"} {
			for _, officeHours := range []bool{false, true} {
				m := newModel(t, millions*1e6)
				m.officeHours = officeHours
				if limit == "age" {
					m.KeepAge = int64(week)
				} else {
					m.KeepBytes = int64(m.perWeek * projectedBytes)
				}

				mostRuns, firstExcess, mostExcess := 0, 0.0, 0.0
				m.run(2*week, func() { mostRuns, firstExcess = max(mostRuns, m.runs()), max(firstExcess, m.excess()) })
				m.run(2*week, func() { mostRuns, mostExcess = max(mostRuns, m.runs()), max(mostExcess, m.excess()) })

				writes := m.written / m.messages
				result := fmt.Sprintf("%3.0f million by %-5s office hours %-5t: up to %2d runs, "+
					"%2.0f %% more space (at first %2.0f %%), %.1f writes",
					millions, limit, officeHours, mostRuns, 100*mostExcess, 100*firstExcess, writes)
				if mostRuns > 12 || mostExcess > 1.0/3 || firstExcess > 0.5 || writes > 6.5 {
					t.Error(result)
				} else {
					t.Log(result)
				}
			}
		}
	}
}

// TestProjectionGrowsFivefold has runs that are much larger than their inputs. The disk must not suffer from that.
func TestProjectionGrowsFivefold(t *testing.T) {
	m := newModel(t, 40e6)
	m.projectedBytes = 5 * groupedBytes
	m.KeepBytes = 20e6 * m.projectedBytes

	m.run(2*week, nil)
	m.run(2*week, func() {
		if m.excess() > 1.0/3 || m.runs() > 12 {
			t.Fatalf("%v: %d runs take %.0f %% more space", m.now, m.runs(), 100*m.excess())
		}
	})
}

// TestLongHistories checks that runs reach their full size, whether or not compaction is ever idle.
func TestLongHistories(t *testing.T) {
	for name, set := range map[string]func(*model){
		"retention by age":   func(m *model) { m.KeepAge = int64(2 * day) },
		"retention by bytes": func(m *model) { m.KeepBytes = 70 * gib },
		"no retention":       func(*model) {},
		"never idle":         func(m *model) { m.mergeRate = 0.6 * mib },
	} {
		m := newModel(t, 3e9)
		set(m)
		m.run(3*day, nil)

		var finished []Range
		for i, settled := range m.decision.Settled {
			if settled {
				finished = append(finished, m.Ranges[i])
			}
		}
		average := sizeOf(finished).bytes / int64(len(finished))
		result := fmt.Sprintf("%s: %d runs, of which %d are finished with %.1f GiB on average; %.1f writes",
			name, m.runs(), len(finished), float64(average)/gib, m.written/m.messages)
		if average < m.RangeBytes*3/4 || m.runs() > len(finished)+50 {
			t.Error(result)
		} else {
			t.Log(result)
		}
	}
}

// TestBulkLoad publishes much faster than merges can follow. Backpressure must bound the ranges, and once the load has
// ended, few runs must remain.
func TestBulkLoad(t *testing.T) {
	m := newModel(t, 1e6*week.Seconds())
	mostRanges := 0
	m.run(30*time.Minute, func() { mostRanges = max(mostRanges, len(m.Ranges)) })
	writes := m.written / m.messages
	t.Logf("%.0f million messages, up to %d ranges, %.1f writes", m.messages/1e6, mostRanges, writes)
	if mostRanges > 150 || writes > 4 {
		t.Fail()
	}

	m.perWeek = 1e6
	m.run(day, nil)
	if full := int(sizeOf(m.Ranges).bytes / m.RangeBytes); m.runs() > full+8 || m.decision.Backlog > 0 {
		t.Errorf("%d runs and a backlog of %d remain", m.runs(), m.decision.Backlog)
	}
}

// busyModel returns a stream that has run for a while. It has a segment every four seconds.
func busyModel(t *testing.T) *model {
	m := newModel(t, segmentMessages/4*week.Seconds())
	m.run(20*time.Minute, nil)
	return m
}

// expectNoThrottling is a check for model.run.
func (m *model) expectNoThrottling() {
	if p := m.decision.Pressure; p.PublishRate > 0 {
		m.t.Fatalf("%v: publishers are slowed down: %+v", m.now, p)
	}
}

// TestFailedJobs lets one job in five fail. That must leave no trace after the retries.
func TestFailedJobs(t *testing.T) {
	m := busyModel(t)
	m.fails = func(size) bool { return m.rng.IntN(5) == 0 }
	m.run(time.Hour, func() {
		m.expectNoThrottling()
		if len(m.Ranges) > 40 {
			t.Fatalf("%v: %d ranges, and a backlog of %d", m.now, len(m.Ranges), m.decision.Backlog)
		}
	})
}

// TestTwoWindowsKeepFailing has two long jobs that always fail. They must not keep the later windows from closing.
func TestTwoWindowsKeepFailing(t *testing.T) {
	m := newModel(t, segmentMessages/4*week.Seconds())
	m.RangeBytes = gib
	var broken []int64
	m.fails = func(inputs size) bool {
		closesWindow := inputs.bytes > gib*9/10
		if closesWindow && len(broken) < 2 && !slices.Contains(broken, inputs.firstTime) {
			broken = append(broken, inputs.firstTime)
		}
		return slices.Contains(broken, inputs.firstTime)
	}

	m.run(2*time.Hour, m.expectNoThrottling)
	if m.runs() > 50 || len(broken) != 2 {
		t.Errorf("%d runs, and %d windows have failed", m.runs(), len(broken))
	}
}

// TestMergesThatWait blocks the merges of runs for an hour. New segments must still be merged, and the backlog and the
// reason must tell the truth. When the wait ends, the old runs must not slow down the publishers.
func TestMergesThatWait(t *testing.T) {
	for name, block := range map[string]func(m *model, blocked bool){
		"large jobs fail": func(m *model, blocked bool) {
			m.fails = func(inputs size) bool { return blocked && inputs.messages >= projectedMessages }
		},
		"the disk is tight": func(m *model, blocked bool) {
			m.diskBytes = math.MaxInt64 - reserve
			if blocked {
				m.diskBytes = m.storedBytes() + 400*mib
			}
		},
		"a member copies too slowly": func(m *model, blocked bool) {
			for i, r := range m.Ranges {
				m.Ranges[i].BeingCopied = blocked && r.Tier > 0
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			m := busyModel(t)
			runsBefore := m.runs()

			gaveReason := false
			m.run(time.Hour, func() {
				block(m, true)
				m.expectNoThrottling()
				gaveReason = gaveReason || m.decision.Pressure.WaitReason != ""
			})
			if piledUp := m.runs() - runsBefore; piledUp < 50 || m.decision.Backlog < piledUp-m.FanOut || !gaveReason {
				t.Errorf("%d runs have piled up, the backlog is %d, and a reason was given: %t",
					piledUp, m.decision.Backlog, gaveReason)
			}

			block(m, false)
			m.run(30*time.Minute, m.expectNoThrottling)
			if m.runs() > 12 {
				t.Errorf("%d runs remain", m.runs())
			}
		})
	}
}

// TestTightDisk gives retention a disk on which full runs don't fit. Merges must still happen, but never use the
// reserve.
func TestTightDisk(t *testing.T) {
	m := newModel(t, 400e6)
	m.KeepBytes, m.diskBytes = 20*gib, 26*gib
	m.run(3*week, func() {
		m.expectNoThrottling()
		if m.stopped || m.storedBytes() > m.diskBytes || m.runs() > 30 {
			t.Fatalf("%v: %d runs take %d MiB", m.now, m.runs(), m.storedBytes()/mib)
		}
	})
}

// TestUploads moves settled ranges to the object store. The rest must fit into the local history.
func TestUploads(t *testing.T) {
	m := newModel(t, 400e6)
	m.LocalBytes = 4 * gib
	m.run(week, func() {
		var waiting int64
		for i, settled := range m.decision.Settled {
			r := &m.Ranges[i]
			if settled && r.Bytes < m.LocalBytes/4 {
				t.Fatalf("%v: a range of only %d MiB is settled", m.now, r.Bytes/mib)
			}
			r.Uploaded = r.Uploaded || settled
			if !r.Uploaded {
				waiting += r.Bytes
			}
		}

		if waiting > m.LocalBytes {
			t.Fatalf("%v: %d MiB aren't uploaded", m.now, waiting/mib)
		}
	})
}
