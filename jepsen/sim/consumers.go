package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/internal/wait"
	"chorale/jepsen/consumers"
	"chorale/jepsen/sim/wire"

	"google.golang.org/grpc"
)

// consumer is a machine that runs a member of the consumer group (package consumers). It kills, restarts, disconnects
// and pauses that member, which forces rebalances. Use it from one goroutine.
//
// c.fault only records a fault, and c.found reports a finding. c.sawIf notes an event: a situation that some runs must
// reach. Random faults end at c.stormEnd, and the group must then catch up within settleWithin.
type consumer struct {
	c      *cluster
	name   string
	rng    *rand.Rand
	starts int
	leased wait.Signal // another consumer has a new lease
	others []*consumer

	// These belong to the running process.
	member string
	host   *wire.Host
	client *client.Client
	stop   context.CancelFunc
	ended  chan struct{}
	pause  *atomic.Pointer[pause]
}

// pause stops the handlers of a consumer.
type pause struct {
	reached wait.Signal
	over    chan struct{}
}

// run starts the process, and injects faults until ctx ends. The process is running afterwards.
func (k *consumer) run(ctx context.Context) {
	for k.start(); wait.Sleep(ctx, upTo(k.rng, 5*time.Second)); {
		length := upTo(k.rng, 4*time.Second)
		switch k.rng.IntN(8) {
		case 0, 1:
			power := k.rng.IntN(3) == 0
			k.c.fault("kill %s for %v, power cut: %v", k.member, length/2, power)
			k.host.Close(power)
			k.client.Close()
			k.end()
			wait.Sleep(ctx, length/2)
			k.start()
		case 2, 7:
			k.c.fault("restart %s", k.member)
			k.end()
			k.start()
		case 3, 4:
			k.c.fault("cut off %s for %v", k.member, length)
			k.host.Unplug(true)
			wait.Sleep(ctx, length)
			k.host.Unplug(false)
		case 5, 6:
			k.freeze(ctx)
		}
	}
}

// freeze pauses the process while it handles an input. It resumes when another member has a new lease, which is the
// worst moment for its commit. Unlike with SIGSTOP, the timers of its libraries keep running.
func (k *consumer) freeze(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 6*time.Second)
	defer cancel()

	p := &pause{reached: wait.NewSignal(), over: make(chan struct{})}
	k.pause.Store(p)
	defer close(p.over)
	defer k.pause.Store(nil)
	if !wait.For(ctx, p.reached) {
		return
	}

	k.c.fault("pause %s", k.member)
	k.host.Unplug(true)
	defer k.host.Unplug(false)
	select {
	case <-k.leased: // an earlier lease
	default:
	}
	k.c.sawIf(wait.For(ctx, k.leased), "a slot was leased while a member was paused")
}

func (k *consumer) start() {
	k.starts++
	k.member = fmt.Sprintf("%s.%d", k.name, k.starts)
	k.host = k.c.net.Clients()
	k.client = k.c.dialFrom(k.host, k.rng, nil, grpc.WithChainUnaryInterceptor(k.c.lookAtCommit))

	paused := new(atomic.Pointer[pause])
	// A member that is slow to begin leaves time for a commit of its predecessor.
	warmUp := pick(k.rng, 0, 50*time.Millisecond, 400*time.Millisecond)
	work := pick(k.rng, 0, 0, 10*time.Millisecond)
	sleepDuringFaults := func(d time.Duration) {
		if time.Now().Before(k.c.stormEnd) { // otherwise a large backlog could take longer than settleWithin
			time.Sleep(d)
		}
	}

	// A Manual member commits even if it knows that its lease is lost, so the cluster must fence it. Next stands for a
	// newer version of the program, which requests another layout.
	m := consumers.Member{
		Name: k.member, Work: k.c.plan.work, Timeout: pick(k.rng, time.Second, 2*time.Second), Manual: k.rng.IntN(2) == 0,
		Next: k.rng.IntN(k.starts+1) > 0, DeadLetters: k.rng.IntN(3) > 0,
		Report: func(e consumers.Event) {
			if e.Lease != nil {
				e.Lease.Horizon = k.c.horizon()
			}
			e.Record(&k.c.rec)
			if e.Lease != nil {
				k.c.note("%+v", *e.Lease)
				for _, other := range k.others {
					other.leased.Notify()
				}
				sleepDuringFaults(warmUp)
			}
		},
		Delay: func() {
			sleepDuringFaults(work)
			if p := paused.Load(); p != nil {
				p.reached.Notify()
				<-p.over
			}
		},
	}

	ctx, stop := context.WithCancel(context.Background())
	cl, host, ended := k.client, k.host, make(chan struct{})
	k.stop = stop
	k.ended = ended
	k.pause = paused
	go func() {
		defer close(ended)
		if err := m.Run(ctx, cl); err != nil && !host.Closed() {
			k.c.found("bad-consumer", "%v", err)
		}
	}()
}

// end stops the process gracefully, if it wasn't killed. As a supervisor would, it kills a process that needs too long.
func (k *consumer) end() {
	k.stop()
	select {
	case <-k.ended:
	case <-time.After(shutdownTimeout):
		k.host.Close(false)
	}
	k.client.Close()
	<-k.ended
}

// lookAtCommit is a gRPC interceptor that records the events among the answers to commits with messages.
func (c *cluster) lookAtCommit(
	ctx context.Context, method string, request, response any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker,
	options ...grpc.CallOption,
) error {
	err := invoke(ctx, method, request, response, cc, options...)
	if q, ok := request.(*api.CommitRequest); ok && len(q.Messages) > 0 {
		c.sawIf(err == nil && response.(*api.CommitResponse).Duplicate, "a commit was a duplicate")
		c.sawIf(err != nil && api.Reason(err) == api.ReasonLeaseLost, "a commit was fenced")
	}
	return err
}
