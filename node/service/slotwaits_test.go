package service

import (
	"context"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/must"
)

// A read quota lets a slot have one response, and then holds it back for hours. That is not the member's fault, unless
// the member has left that response unhandled.
func TestSlotThatWaitsForTheNodeIsNotStuck(t *testing.T) {
	for handles, want := range map[bool]api.Group_State{true: api.Group_BEHIND, false: api.Group_STUCK} {
		synctest.Test(t, func(t *testing.T) {
			r := newRig(t, true)
			worker := r.token(r.root, "worker", &api.Rights{Publish: []string{"a/**"}, Subscribe: []string{"in"}})
			for range 20 {
				r.Publish(strings.Repeat("x", 40<<10), "in")
			}
			must.Get(SetQuota.Do(t.Context(), r.root, &api.Quota{Token: "worker", ReadBytesPerSecond: 1}))

			var member sync.WaitGroup
			defer member.Wait()
			ctx, leave := context.WithCancel(t.Context())
			defer leave()
			join := &api.JoinGroupRequest{
				Group:   &api.GroupConfig{Name: "a/g", Filters: []string{"in"}},
				Deliver: true, Timeout: api.Duration(10 * time.Minute),
			}
			member.Go(func() {
				_ = JoinGroup.Do(ctx, worker, join, func(response *api.JoinGroupResponse) (err error) {
					if d := response.Delivered; handles && len(d.GetRead().GetMessages()) > 0 {
						last := d.Read.Messages[len(d.Read.Messages)-1]
						_, err = Commit.Do(ctx, worker, &api.CommitRequest{Group: "a/g", Lease: d.Lease, Position: last.Position})
					}
					return err
				})
			})

			time.Sleep(100 * time.Second)
			if g := r.groupWithLag(r.root, "a/g"); g.State != want {
				t.Errorf("handles=%t: got %v, want the state %v", handles, g, want)
			}
		})
	}
}
