//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/chaos/testbed"
)

// These faults hit a client's process instead of a node. Each ends with a wait for its duration, and then undoes its
// harm (waitThen). Longest limits a random duration. It is high for pauses and cuts, so that they can outlast a lease.

// ConsumerOption is the option that names the victim of a consumer's fault. Its values are c1 to c3, or app1, app2
// and so on if the user's application replaces the tool's consumers.
const ConsumerOption = "consumer"

// muteTime is how long before a crash the packets of a consumer are lost.
const muteTime = 300 * time.Millisecond

// registerForConsumers registers a fault that hits one of the tool's consumers, or a part of the user's application.
func registerForConsumers(f Fault, inject func(context.Context, *Event, *testbed.Program) error) {
	f.Details += " With --exec, it hits your commands app1, app2 and so on."
	f.Options = []Option{{
		Name:   ConsumerOption,
		Help:   fmt.Sprintf("the victim; c1 has the default timeout, and the others have %v", testbed.ShortTimeout),
		Values: testbed.ConsumerNames,
	}}

	f.Inject = func(ctx context.Context, e *Event) error {
		victim := e.Cluster.Program(e.Options[ConsumerOption])
		if !victim.Runs() {
			return ErrNoEffect
		}
		if err := victim.AwaitReachable(ctx); err != nil {
			e.Unconfirmed(err)
			return nil
		}
		return inject(ctx, e, victim)
	}
	register(f)
}

// HitsConsumer reports whether the victim of the fault is a consumer or a part of the user's application.
func (f *Fault) HitsConsumer() bool { return len(f.Options) > 0 && f.Options[0].Name == ConsumerOption }

func init() {
	registerForConsumers(Fault{
		Name:    "consumer-kill",
		Summary: "kill a member of a consumer group, and start it again",
		Details: "The other members must take over its slots.",
		Needs:   testbed.Consumers,
	}, func(_ context.Context, e *Event, victim *testbed.Program) error {
		victim.Kill()
		return e.waitThen(victim.Start, nil)
	})

	registerForConsumers(Fault{
		Name:    "consumer-crash",
		Summary: "kill a member of a consumer group between its work and its commit",
		Details: "For a moment before the kill, it still gets messages, but what it sends is lost. " +
			"So the next owner of its slots gets some messages again.",
		Needs: testbed.Hosts,
	}, func(ctx context.Context, e *Event, victim *testbed.Program) error {
		mend, err := victim.Mute()
		wait.Sleep(ctx, muteTime)
		victim.Kill()
		return e.waitThen(func() error { return errors.Join(mend(), victim.Start()) }, err)
	})

	registerForConsumers(Fault{
		Name:    "consumer-pause",
		Summary: "freeze a member of a consumer group with SIGSTOP",
		Details: "If the fault outlasts its leases, other members take over. " +
			"When it resumes, it still believes that it owns its slots, but it must commit nothing.",
		Needs:   testbed.Consumers,
		Longest: 15 * time.Second,
	}, func(_ context.Context, e *Event, victim *testbed.Program) error {
		defer victim.Pause()()
		return e.Wait()
	})

	registerForConsumers(Fault{
		Name:    "consumer-cut",
		Summary: "disconnect a member of a consumer group from all nodes",
		Details: "Packets are lost silently. Its last commits can arrive after other members have taken over.",
		Needs:   testbed.Hosts,
		Longest: 15 * time.Second,
	}, func(_ context.Context, e *Event, victim *testbed.Program) error { return e.waitThen(victim.Cut()) })
}
