package rpc

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/must"
)

// TestIdleSlotsCountTheirFilters has a member that makes no subscriptions. The node still watches each of its slots.
func TestIdleSlotsCountTheirFilters(t *testing.T) {
	t.Parallel()
	synctest.Test(t, testIdleSlotsCountTheirFilters)
}

func testIdleSlotsCountTheirFilters(t *testing.T) {
	const slots, filters, leastBytesPerFilter = 16, 200, 1 << 10
	r := newInMemoryRig(t)
	shop := r.token(t.Context(), "shop", &api.Rights{Admin: []string{"shop/**"}})
	config := &api.GroupConfig{Name: "shop/g", Slots: slots}
	for i := range filters {
		config.Filters = append(config.Filters, fmt.Sprint("shop/", i, strings.Repeat("/a", 10)))
	}
	join := &api.JoinGroupRequest{Group: config, Timeout: api.Duration(time.Second)}
	must.Get(api.NewGroupsClient(r.conn).JoinGroup(shop, join))

	time.Sleep(5 * time.Second) // the node begins to watch a slot after a fifth of the timeout
	synctest.Wait()
	if got, want := r.budget.Status().ChargedBytes, int64(slots*filters*leastBytesPerFilter); got <= want {
		t.Errorf("%d bytes are charged, want more than %d for the filters of all slots", got, want)
	}
}
