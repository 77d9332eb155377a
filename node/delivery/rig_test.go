package delivery

import (
	"context"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/node/admission"
	"chorale/node/admission/budget"
	"chorale/node/admission/quota"
	"chorale/node/monitor"
	"chorale/node/service/servicetest"
)

// rig delivers the messages of a replica in memory.
type rig struct {
	*servicetest.Node
	node *Node
}

func newRig(t *testing.T) rig { return newRigOn(t, servicetest.Solo(t, true)) }

func newRigOn(t *testing.T, solo *servicetest.Node) rig {
	return rig{solo, &Node{
		Replica: solo.Replica, Metrics: monitor.NewMetrics("solo", "test"), Subscriptions: new(monitor.Subscriptions),
		Meter: new(quota.Meter), Admission: admission.NewQueue(admission.Virtual{}), Life: t.Context(),
		Readable: func(bool) error { return nil }, Cluster: func() string { return "" },
	}}
}

// root is a Client that may read everything.
type root struct{}

func (root) Token() *access.Token                                           { return access.Root }
func (root) Name() (who, address string)                                    { return "root", "" }
func (root) Budget() *budget.Call                                           { return nil }
func (root) CheckFilters([]string) error                                    { return nil }
func (root) CheckValid() error                                              { return nil }
func (root) Watermarks(context.Context, *api.Slot) (*api.Watermarks, error) { return nil, nil }
func (root) SlotWaits(context.Context, *api.Slot, uint64)                   {}
func (root) SlotCommitted(*api.Slot) uint64                                 { return 0 }
func (root) ReportHandled(context.Context, *api.ReportHandledRequest)       {}

func (root) Usage() *monitor.UsageCounter {
	return monitor.NewUsage(time.Now()).Counter(monitor.ClientName{})
}
