package compactor

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/topic"
	"chorale/segments"
)

// This file runs the planner, the throttle and real merges on a steady stream, in simulated time. Processors and disks
// are infinitely fast there, so only the rules can make merges fall behind.
//
// The stream is that of the crowd in docs/reference/benchmarks.md. Each of its messages and bytes stands for
// steadyScale real ones.
const (
	steadyScale    = 512
	steadyAccounts = 5000
	steadyMessages = 22_000_000 // a little more than two windows
	// steadyStep is how often the planner decides.
	steadyStep = 50 * time.Millisecond
)

// steadyNode is a node with default settings.
type steadyNode struct {
	*history
	rng      *rand.Rand
	throttle *Throttle

	mu       sync.Mutex // guards pressure, which the jobs read
	pressure Pressure
	jobs     []*steadyJob
}

type steadyJob struct {
	segments.Job
	seqs segments.Seqs
	done chan struct{}

	stores []segments.FileMeta
	err    error
}

func newSteadyNode(t *testing.T) *steadyNode {
	n := &steadyNode{history: newHistory(t, 1), rng: rand.New(rand.NewPCG(1, 1))}
	n.throttle = NewThrottle(0, func() Pressure {
		n.mu.Lock()
		defer n.mu.Unlock()
		return n.pressure
	})
	return n
}

// publish adds a message of JSON, which compresses to less than half. It reports whether that has filled a segment.
func (n *steadyNode) publish() (isFull bool) {
	account := n.rng.IntN(steadyAccounts)
	payload := fmt.Appendf(nil, `{"n":%d,"account":%d,"currency":"EUR","cents":%d,"reference":"%x"}`,
		len(n.all), account, n.rng.IntN(1e6), n.rng.Uint64())
	n.append(fmt.Sprint("bank/accounts/", account), payload, time.Now().UnixNano())
	n.log.Publish()
	return len(n.all)%(segmentMessages/steadyScale) == 0
}

// direct does the leader's part: it installs the finished jobs, and starts the next one.
func (n *steadyNode) direct(t *testing.T) {
	synctest.Wait()
	n.jobs = slices.DeleteFunc(n.jobs, func(j *steadyJob) bool {
		select {
		case <-j.done:
			n.check(j.err)
			n.install(segments.Edit{Remove: j.Inputs, Add: j.stores})
			return true
		default:
			return false
		}
	})

	s := stateOf(Ranges(n.log.Manifest()), DefaultSettings())
	s.RangeBytes = 10e6 * projectedBytes / steadyScale // a quarter of the benchmark's week
	s.ActiveJobs = len(n.jobs)
	for i, r := range s.Ranges {
		isInput := func(j *steadyJob) bool { return j.seqs.Overlaps(r.Files[0].Seqs()) }
		s.Ranges[i].Active = slices.ContainsFunc(n.jobs, isInput)
	}

	d := Plan(s)
	n.mu.Lock()
	n.pressure = d.Pressure
	n.mu.Unlock()
	if d.Next.Len() > 0 {
		n.start(t, d.Next)
	}
}

func (n *steadyNode) start(t *testing.T, task Task) {
	j := &steadyJob{Job: n.plan(task.From, task.Len(), task.Stores), done: make(chan struct{})}
	j.GatherBytes = segments.MaxGatherBytes / steadyScale
	j.seqs = n.log.Manifest().SeqsOf(j.Job)
	n.jobs = append(n.jobs, j)

	pace := func(ctx context.Context, bytes int64) error { return n.throttle.Wait(ctx, bytes*steadyScale) }
	go func() {
		defer close(j.done)
		j.stores, j.err = Build(t.Context(), n.log, j.seqs.Last, j.Job, keepAll, Work{Pace: pace})
	}()
}

func (n *steadyNode) runs() int {
	return len(slices.DeleteFunc(Ranges(n.log.Manifest()), func(r Range) bool { return r.Tier == 0 }))
}

// diskReads returns what a reader of five accounts needs with cold caches.
func (n *steadyNode) diskReads() (reads uint64) {
	filters, err := topic.ParseFilters("bank/accounts/1", "bank/accounts/2000", "bank/accounts/3000",
		"bank/accounts/4000", "bank/accounts/999")
	n.check(err)
	n.log.ClearCache()
	n.check(n.log.Explain(topic.NewSelection(n.topics, filters), segments.TrimPoints{}, 0, n.log.End(),
		func(p segments.Plan) error {
			reads += p.Reads
			return nil
		}))
	return reads
}

// TestSteadyStreamKeepsItsShape looks at the history after each segment. However fast the stream is, a reader must
// find about as few runs as on a slow one.
func TestSteadyStreamKeepsItsShape(t *testing.T) {
	const mostRuns, mostReads = 8, 38
	for _, perSecond := range []int{20_000, 100_000, 200_000, 500_000} {
		t.Run(fmt.Sprint(perSecond), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newSteadyNode(t)
				runs, reads := 0, uint64(0)
				for planAt := time.Now(); len(n.all) < steadyMessages/steadyScale; {
					time.Sleep(time.Second * steadyScale / time.Duration(perSecond))
					if n.publish() {
						n.cut()
						runs, reads = max(runs, n.runs()), max(reads, n.diskReads())
					}
					if time.Now().After(planAt) {
						n.direct(t)
						planAt = time.Now().Add(steadyStep)
					}
				}

				if runs > mostRuns || reads > mostReads {
					t.Errorf("up to %d runs and %d disk reads, want at most %d and %d", runs, reads, mostRuns, mostReads)
				}
				for _, j := range n.jobs {
					<-j.done
				}
			})
		})
	}
}
