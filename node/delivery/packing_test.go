package delivery

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/monitor/traces"
	"chorale/node/service/servicetest"

	"github.com/hashicorp/go-hclog"
)

// A stub is smaller than its record, and has no headers. Metrics and quotas must still count the record, and tracing
// must not look for its parent.
func TestPackedMessagesCountInFull(t *testing.T) {
	solo := servicetest.Solo(t, true)
	solo.PublishToFile(servicetest.TenTopics)
	receiver := httptest.NewServer(http.NotFoundHandler())
	defer receiver.Close()

	type counts struct {
		Messages, Bytes float64
		Charged         int64
	}
	read := func(packed bool) (c counts) {
		r := newRigOn(t, solo)
		r.node.Traces = traces.New(traces.Options{Endpoint: receiver.URL, Log: hclog.NewNullLogger()})
		defer r.node.Traces.Close(t.Context())

		q := &api.SubscribeRequest{Filters: []string{"a/**"}, UntilTip: true, AcceptPacked: packed}
		gotPacked := false
		must.OK(t, r.node.Subscribe(t.Context(), root{}, q, func(f *api.Frame) error {
			gotPacked = gotPacked || f.Packed != nil
			return nil
		}))
		must.Equal(t, gotPacked, packed)

		for _, family := range must.Get(r.node.Metrics.Registry.Gather()) {
			switch value := family.Metric[0].Counter.GetValue(); family.GetName() {
			case "chorale_delivered_messages_total":
				c.Messages = value
			case "chorale_delivered_bytes_total":
				c.Bytes = value
			}
		}

		// The quotas are charged what a subscription has examined; see pacer.charge.
		sub := must.Get(r.node.Open(t.Context(), r.node.Allow(root{}, q.Filters), q, nil))
		defer sub.Close()
		for sub.Position() < servicetest.FileMessages {
			_, _, err := sub.Next(t.Context(), nil, defaultBatchBytes)
			must.OK(t, err)
		}
		c.Charged = sub.BytesExamined()
		return c
	}

	plain, packed := read(false), read(true)
	if packed.Messages != servicetest.FileMessages || packed.Bytes != plain.Bytes || packed.Charged < int64(plain.Bytes) {
		t.Errorf("got %+v, and %+v without packing", packed, plain)
	}
}
