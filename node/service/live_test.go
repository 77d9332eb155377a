package service

import (
	"fmt"
	"testing"

	"chorale/api"
	"chorale/node/delivery"
)

// TestReadLive publishes between the start of a read and its first frame, which then has old and new messages.
func TestReadLive(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish("old", "a", "other")
	var got []string
	q := &api.SubscribeRequest{Filters: []string{"a"}, ReportLive: true, Text: true}
	err := r.root.read(t.Context(), q, func(response *api.ReadResponse) error {
		if response.Opened != nil {
			r.Publish("new", "a")
		}
		for _, m := range response.Messages {
			got = append(got, m.Text)
		}
		if response.Live {
			got = append(got, "live")
		}
		if response.ScannedSeq == 3 {
			return delivery.ErrEnough
		}
		return nil
	})
	if fmt.Sprint(got) != "[old live new]" {
		t.Errorf("got %v and %v", got, err)
	}
}
