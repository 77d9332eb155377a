package wait

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// A Deadline must end like any other context, whether its user polls it, waits for it, or derives another one from it.
func TestDeadline(t *testing.T) {
	for name, await := range map[string]func(context.Context){
		"polls": func(ctx context.Context) {
			for ctx.Err() == nil {
				time.Sleep(time.Second)
			}
		},
		"waits": func(ctx context.Context) { <-ctx.Done() },
		"derives": func(ctx context.Context) {
			child, cancel := context.WithCancel(ctx)
			defer cancel()
			<-child.Done()
		},
	} {
		for _, parentLasts := range []time.Duration{1500 * time.Millisecond, time.Hour} {
			synctest.Test(t, func(t *testing.T) {
				parent, cancel := context.WithCancel(t.Context())
				defer cancel()
				defer time.AfterFunc(parentLasts, cancel).Stop()

				began := time.Now()
				d := WithDeadline(parent, began.Add(time.Minute))
				defer d.Stop()
				if d.Err() != nil || d.timed != nil {
					t.Errorf("%s: it has ended or started a timer before any wait", name)
				}

				await(d)
				want, took := context.DeadlineExceeded, time.Since(began)
				if parentLasts < time.Minute {
					want = context.Canceled
				}
				if d.Err() != want || took.Round(time.Second) != min(parentLasts, time.Minute).Round(time.Second) {
					t.Errorf("%s: got %v after %v, want %v", name, d.Err(), took, want)
				}
			})
		}
	}
}
