package main

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"chorale/client"

	"github.com/spf13/cobra"
)

// publisher is a client.Publisher that knows whether a quota slows it down. The commands publish and import use it to
// decide whether the messages in flight are worth waiting for after Ctrl-C or an error.
type publisher struct {
	*client.Publisher
	throttled atomic.Bool
}

// newPublisher returns a publisher for a command with the flag --timeout. The flag's default only limits outages. If
// the user has set the flag, it also ends the wait for a quota.
func newPublisher(cmd *cobra.Command, c *client.Client, o client.PublisherOptions) (p *publisher, err error) {
	p = new(publisher)
	report := o.OnWait
	o.WaitForQuota = !cmd.Flags().Changed("timeout")
	o.OnWait = func(w client.Wait) {
		p.throttled.Store(errors.Is(w.Err, client.ErrThrottled))
		if report != nil {
			report(w)
		}
	}

	p.Publisher, err = c.Publisher(o)
	return p, err
}

// finish waits for the outcomes of all accepted messages, even after ctx has ended, so that the command can say
// what is stored. Under a quota, that can take hours. So if ctx has ended and a quota holds the messages back,
// finish gives them up.
func (p *publisher) finish(ctx context.Context) error {
	patient, giveUp := context.WithCancel(context.WithoutCancel(ctx))
	defer giveUp()

	defer context.AfterFunc(ctx, func() {
		for patient.Err() == nil && !p.throttled.Load() {
			time.Sleep(50 * time.Millisecond)
		}
		giveUp()
	})()

	return p.Close(patient)
}
