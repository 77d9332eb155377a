package delivery

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/node/admission"
	"chorale/node/monitor"
)

// listedAsBehind reports whether the node lists any subscription as behind.
func (r rig) listedAsBehind() bool {
	all := func(*monitor.Subscription) bool { return true }
	return r.node.Subscriptions.List(all, "", 1, r.node.Replica.State().End()).Behind > 0
}

// TestLiveSubscriptionIsBehindOnlyIfItStalls looks at the list while the node sends a keep-alive, and then a message.
// Each comes after many messages of another topic.
func TestLiveSubscriptionIsBehindOnlyIfItStalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		followLive(t, r, func(f *api.Frame, messages int) bool {
			r.Publish("x", slices.Repeat([]string{"b"}, 2*fewMessages)...)
			if r.listedAsBehind() || r.node.Metrics.Recovering.Load() > 0 {
				t.Errorf("the subscription is behind during a frame with %d messages", messages)
			}
			if f.Opened != nil {
				return true
			}

			r.Publish("x", "a")
			if messages == 0 {
				return true
			}

			time.Sleep(2 * time.Second)
			if !r.listedAsBehind() {
				t.Error("the client has stopped reading, but isn't behind")
			}
			return false
		})
	})
}

func TestRecoveryIsListedAsBehind(t *testing.T) {
	r := newRig(t)
	r.Publish("x", slices.Repeat([]string{"a"}, 2*fewMessages)...)

	q := &api.SubscribeRequest{Filters: []string{"a"}, MaxBatchBytes: MinBatchBytes}
	err := r.node.Subscribe(t.Context(), root{}, q, func(f *api.Frame) error {
		if len(f.RecordBytes()) == 0 {
			return nil
		}
		if !r.listedAsBehind() {
			t.Error("the subscription isn't behind at its first message")
		}
		return errEnough
	})
	if err != errEnough {
		t.Fatal(err)
	}
}

// quickProcessors make tasks queue, but too briefly to count as congestion.
type quickProcessors struct{}

func (quickProcessors) Idle() int      { return 0 }
func (quickProcessors) DiskBusy() bool { return false }
func (quickProcessors) AwaitIdle()     { time.Sleep(time.Nanosecond) }

func TestOnlyARecoveredCrowdStartsSlowly(t *testing.T) {
	const crowd, commits = 100, 20
	framesPerClient := func(missed int) int64 {
		var frames atomic.Int64
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t)
			r.node.Admission = admission.NewQueue(quickProcessors{})
			r.Publish("x", slices.Repeat([]string{"a"}, missed)...)

			var clients sync.WaitGroup
			defer clients.Wait()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			for range crowd {
				clients.Go(func() {
					_ = r.node.Subscribe(ctx, root{}, &api.SubscribeRequest{Filters: []string{"a"}}, func(*api.Frame) error {
						frames.Add(1)
						return nil
					})
				})
			}
			time.Sleep(500 * time.Millisecond)

			frames.Store(0)
			for range commits {
				r.Publish("x", slices.Repeat([]string{"a"}, 10)...)
				time.Sleep(10 * time.Millisecond)
			}
		})
		return frames.Load() / crowd
	}

	live, recovered := framesPerClient(1), framesPerClient(fewMessages+1)
	if live < commits || recovered > commits/2 {
		t.Errorf("%d commits took %d frames per live client, and %d per recovered one", commits, live, recovered)
	}
}

// pacedProcessors let one task run in each turn.
type pacedProcessors struct{}

const turn = 10 * time.Millisecond

func (pacedProcessors) Idle() int      { return 0 }
func (pacedProcessors) DiskBusy() bool { return false }
func (pacedProcessors) AwaitIdle()     { time.Sleep(turn) }

// TestOnlyARecoveryLetsALaterCrowdPass has a subscription that is 1.5 MiB behind when a crowd arrives. A recovery lets
// the crowd go first once its own client has enough to work on. A live subscription that has fallen behind doesn't.
func TestOnlyARecoveryLetsALaterCrowdPass(t *testing.T) {
	const backlog, crowd = 50, 100
	passedBy := func(wasLive bool) (passed int) {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t)
			queue := admission.NewQueue(pacedProcessors{})
			r.node.Admission = queue
			fallBehind := func() { r.Publish(strings.Repeat("x", 30<<10), slices.Repeat([]string{"a"}, backlog)...) }

			var others sync.WaitGroup
			defer others.Wait()
			crowdArrives := sync.OnceFunc(func() {
				for range crowd {
					task := queue.NewTask(admission.Recovery, r.node.Allow(root{}, nil).Tenant())
					others.Go(func() { _ = task.Acquire(t.Context()) })
				}
			})

			r.Publish("first", "a")
			if !wasLive {
				fallBehind()
			}

			q := &api.SubscribeRequest{Filters: []string{"a"}}
			err := r.node.Subscribe(t.Context(), root{}, q, func(f *api.Frame) error {
				switch {
				case f.ScannedSeq == 1+backlog:
					waiting, _ := queue.Stats(admission.Recovery)
					passed = crowd - waiting
					return errEnough
				case f.ScannedSeq == 1 && wasLive:
					fallBehind()
				case f.ScannedSeq > 1:
					crowdArrives()
					time.Sleep(turn / 2) // so each frame needs another permit
				}
				return nil
			})
			if err != errEnough {
				t.Fatal(err)
			}
		})
		return passed
	}

	if live, recovery := passedBy(true), passedBy(false); live > 0 || recovery == 0 {
		t.Errorf("%d of the crowd have passed a live subscription, and %d a recovery", live, recovery)
	}
}
