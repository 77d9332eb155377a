package expiry

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"chorale/compactor"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/raftfsm"

	"golang.org/x/sync/semaphore"
)

// The histories of these tests have some phases, in each of which one of the subtrees is busy.
const phases = 10

var subtrees = []string{"a", "b", "c"}

// publishPhase publishes about 100 KB within a minute, to some topics of one subtree. Its messages are either few and
// large or many and small, so that the bytes of consecutive phases are spread unevenly over the seqs. Each of the other
// subtrees gets a trickle of tiny messages.
func (l *leader) publishPhase(rng *rand.Rand, topicsPerSubtree int) {
	busy := subtrees[rng.IntN(len(subtrees))]
	size := []int{100, 1000, 8000}[rng.IntN(3)]
	compresses := rng.IntN(4) == 0
	noise := rand.NewChaCha8([32]byte{byte(rng.Int()), byte(rng.Int())})

	var b message.Builder
	add := func(subtree string, payload []byte) {
		name := fmt.Sprint(subtree, "/", rng.IntN(topicsPerSubtree))
		b.Add(0, message.Entry{Topic: name, Draft: message.Draft{Payload: payload}})
	}
	for range 100_000 / (size + message.HeadBytes) {
		payload := make([]byte, size)
		if !compresses {
			must.Get(noise.Read(payload))
		}
		add(busy, payload)
	}
	for _, subtree := range subtrees {
		add(subtree, nil)
	}

	now := raftfsm.Clock{Time: 1 + l.Uptime(), Uptime: l.Uptime()}
	must.OK(l.t, l.apply(raftfsm.EncodePublish(now, [][]byte{b.Encode(nil, message.ProducerID{})})).Err)
	time.Sleep(time.Minute)
}

// fillUnevenly writes a history of random phases, and merges them into random segments and runs.
func (l *leader) fillUnevenly(rng *rand.Rand) {
	// A subtree with a policy gets stores of its own.
	if rng.IntN(2) == 0 {
		l.must(raftfsm.SetRules{Rules: []retention.Rule{{Filter: "a/**", Age: math.MaxInt64}}})
	}

	topicsPerSubtree := []int{1, 4, 100}[rng.IntN(3)]
	for range phases {
		l.publishPhase(rng, topicsPerSubtree)
		if rng.IntN(3) > 0 {
			l.flush()
		}
		if rng.IntN(5) == 0 {
			l.mergeFrom(rng.IntN(2))
		}
	}
	l.flush()
	l.mergeFrom(rng.IntN(3))
}

// somePolicy returns a policy that deletes a random part of what fillUnevenly has written.
func somePolicy(rng *rand.Rand) retention.Rule {
	age := int64(1+rng.IntN(phases))*int64(time.Minute) - int64(time.Second)
	filter := []string{"a/**", "b/**", "a/0"}[rng.IntN(3)]
	return []retention.Rule{
		{Filter: filter, Age: age},
		{Filter: filter, Bytes: 1 + rng.Int64N(200_000)},
		{Filter: filter, KeepLast: 1 + rng.Int64N(5)},
		{Filter: retention.WholeStream, Age: age},
	}[rng.IntN(4)]
}

// enforce sets a policy, and lets the leader raise its trim points.
func (l *leader) enforce(policy retention.Rule) {
	if policy.Filter == retention.WholeStream {
		l.must(raftfsm.SetRetention{Retention: raftfsm.Retention{Age: policy.Age}})
	} else {
		l.must(raftfsm.SetRules{Rules: []retention.Rule{policy}})
	}

	wk := newWorker(l.Options, semaphore.NewWeighted(1), newEnforced())
	wk.expireStream(l.t.Context(), l.Uptime())
	wk.trimByAge(l.t.Context(), l.Uptime())
	wk.check(l.t.Context(), &work{rules: []retention.Rule{policy}}, countBudget)
}

func (l *leader) fileBytes() (bytes int64) {
	for _, f := range l.History.Manifest().Files {
		bytes += f.Bytes
	}
	return bytes
}

// plannerState returns the planner's input for a disk with the given space. No merge is ever due in it.
func (l *leader) plannerState(freeBytes, rewriteBytes int64) compactor.State {
	s := compactor.State{
		Settings: compactor.DefaultSettings(), Ranges: compactor.Ranges(l.History.Manifest()),
		FreeBytes: freeBytes, RewriteBytes: rewriteBytes,
	}
	s.StoreBytes = 128 << 10
	s.RangeBytes = 1
	return s
}

// An estimate may be wrong by 1/tolerance of the files. It rests on samples, and a rewrite makes new blocks.
const tolerance = 6

// TestEstimateOfUnevenBytes compares the estimated size of each run after a rewrite with its real size.
func TestEstimateOfUnevenBytes(t *testing.T) {
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			l, rng := newLeader(t), rand.New(rand.NewPCG(seed, 0))
			l.fillUnevenly(rng)
			l.mergeFrom(0)
			policy := somePolicy(rng)
			l.enforce(policy)

			estimator := NewEstimator(l.State, l.History)
			if empty := estimator.Empty(nil); len(empty) > 0 {
				l.must(raftfsm.DropFiles{Files: empty})
				estimator.Empty(nil)
			}
			ranges := compactor.Ranges(l.History.Manifest())
			estimator.Estimate(ranges)

			run := ranges[0]
			l.run(ranges, compactor.Task{To: 1})
			got, want := run.Bytes-run.AffectedBytes+run.LeftBytes, l.fileBytes()
			if max(got-want, want-got) > run.Bytes/tolerance {
				t.Errorf("seed %d, %+v: of %d bytes, %d stay, but the estimate was %d", seed, policy, run.Bytes, want, got)
			}
		})
	}
}

// TestReliefComesTrue compares the space that a preview promises with what the leader then frees, on disks from full
// to empty. As the preview assumes, the publishers don't let the space above the reserve grow.
func TestReliefComesTrue(t *testing.T) {
	for seed := range uint64(50) {
		synctest.Test(t, func(t *testing.T) {
			l, rng := newLeader(t), rand.New(rand.NewPCG(seed, 1))
			l.fillUnevenly(rng)
			if hasExpiredBefore := rng.IntN(3) == 0; hasExpiredBefore {
				l.enforce(retention.Rule{Filter: "c/**", Bytes: 1 + rng.Int64N(200_000)})
			}

			freeBytes := []int64{0, 0, 50_000, 1 << 30}[rng.IntN(4)]
			rewriteBytes := freeBytes + 300_000
			if freeBytes == 0 {
				rewriteBytes = []int64{-200_000, 0, 30_000, 300_000}[rng.IntN(4)]
			}
			policy := somePolicy(rng)

			e := New(l.Options)
			preview := must.Get(e.Preview(t.Context(), policy))
			state := l.plannerState(freeBytes, rewriteBytes)
			relief, known := e.PreviewRelief(t.Context(), policy, preview, l.History.Manifest(), state)
			if preview.Before == 0 {
				return
			}

			before := l.fileBytes()
			l.enforce(policy)
			var decision compactor.Decision
			for estimator := NewEstimator(l.State, l.History); ; {
				if empty := estimator.Empty(nil); len(empty) > 0 {
					l.must(raftfsm.DropFiles{Files: empty})
					continue
				}

				s := l.plannerState(freeBytes, rewriteBytes+before-l.fileBytes())
				estimator.Estimate(s.Ranges)
				if decision = compactor.Plan(s); decision.Next.Len() == 0 {
					break
				}
				l.run(s.Ranges, decision.Next)
			}

			freed := before - l.fileBytes()
			isClose := max(relief.FreedBytes-freed, freed-relief.FreedBytes) <= before/tolerance
			agreesOnNothing := (relief.FreedBytes == 0) == (freed == 0)
			agreesOnWaiting := (relief.WaitReason == "") == (decision.RewriteWaitReason == "")
			if !known || !isClose || !agreesOnNothing || !agreesOnWaiting {
				t.Errorf("seed %d, %+v: the preview says %+v (known: %t), but %d of %d bytes are freed, and the reason is %q",
					seed, policy, relief, known, freed, before, decision.RewriteWaitReason)
			}
		})
	}
}
