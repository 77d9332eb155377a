package rpc

import (
	"context"
	"io"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// pastReads returns a request for each kind of read of the past.
func pastReads(filter string) map[string]*api.SubscribeRequest {
	list, latest := []string{filter}, &api.SubscribeRequest_FromLatest{FromLatest: true}
	return map[string]*api.SubscribeRequest{
		"until":    {Filters: list, Until: api.AtSeq(3)},
		"state":    {Filters: list, Until: api.AtSeq(3), Start: latest},
		"diff":     {Filters: list, Until: api.AtSeq(3), Start: latest, Since: api.AtSeq(0)},
		"backward": {Filters: list, Backward: true},
	}
}

func TestHistoryNeedsRightsAndQuota(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish(strings.Repeat("x", 300<<10), "shop/a", "shop/b", "shop/c", "shop/a", "secret")
	messages := api.NewMessagesClient(r.conn)
	for kind, q := range pastReads("shop/**") {
		shop := r.token(t.Context(), kind, &api.Rights{Subscribe: []string{"shop/**"}})
		if _, err := must.Get(messages.Read(shop, pastReads("**")[kind])).Recv(); status.Code(err) != codes.PermissionDenied {
			t.Errorf("%s without the right: %v", kind, err)
		}
		_, err := messages.Get(shop, &api.GetRequest{Topic: "secret", At: api.AtSeq(5)})
		if status.Code(err) != codes.PermissionDenied {
			t.Errorf("one topic without the right: %v", err)
		}

		must.Get(r.access.SetQuota(t.Context(), &api.Quota{Token: kind, ReadBytesPerSecond: 1000}))
		ctx, cancel := context.WithCancel(shop)
		for stream, throttled := must.Get(messages.Read(ctx, q)), false; !throttled; {
			response, err := stream.Recv()
			if err != nil {
				t.Fatalf("%s wasn't held back by the quota: %v", kind, err)
			}
			throttled = response.Throttled != ""
		}
		cancel()
	}
}

// TestBackwardHoldsOnePage reads much more than a page. The read must count as one subscription throughout.
func TestBackwardHoldsOnePage(t *testing.T) {
	t.Parallel()
	const count, size, most = 300, 100 << 10, 12 << 20
	r := newRig(t, true)
	for range count / 30 {
		r.Publish(strings.Repeat("x", size), slices.Repeat([]string{"shop/a"}, 30)...)
	}
	shop := r.token(t.Context(), "shop", &api.Rights{Subscribe: []string{"shop/**"}})
	must.Get(r.access.SetQuota(t.Context(), &api.Quota{Token: "shop", Subscriptions: 1}))
	stream := must.Get(api.NewMessagesClient(r.dialSmallWindow()).Read(shop, pastReads("shop/**")["backward"]))
	next, charged := uint64(count), int64(0)
	for response, err := stream.Recv(); err != io.EOF; response, err = stream.Recv() {
		for _, m := range must.Get(response, err).Messages {
			if m.Seq != next {
				t.Fatalf("got seq %d, want %d", m.Seq, next)
			}
			if next--; next == count/2 {
				_, err := api.NewMessagesClient(r.conn).Get(shop, &api.GetRequest{Topic: "shop/a"})
				if status.Code(err) != codes.ResourceExhausted {
					t.Errorf("a second read: %v", err)
				}
			}
		}
		charged = max(charged, r.budget.Status().ChargedBytes)
	}
	if next != 0 || charged < 1<<20 || charged > most {
		t.Errorf("%d messages are missing, and the budget has counted up to %d bytes", next, charged)
	}
}
