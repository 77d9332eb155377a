package node_test

import (
	"testing"

	"chorale/api"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TestAnyNodeAnswers checks that every node forwards calls that only the leader can answer, and returns the
// leader's errors. A change that a client repeats at another node must succeed again.
func TestAnyNodeAnswers(t *testing.T) {
	t.Parallel()
	w := threeNodes(t)
	ctx := t.Context()
	subtree := &api.SetRetentionRequest{Policy: &api.RetentionPolicy{Filter: "a/b/**", MaxBytes: 1 << 30}}
	whole := &api.SetRetentionRequest{Policy: &api.RetentionPolicy{Filter: "**"}}
	for id, n := range w {
		for name, call := range map[string]func() error{
			"SetRetention of a subtree": func() error { _, err := n.Admin().SetRetention(ctx, subtree); return err },
			"SetRetention of **":        func() error { _, err := n.Admin().SetRetention(ctx, whole); return err },
			"PreviewRetention": func() error {
				_, err := n.Admin().PreviewRetention(ctx, &api.PreviewRetentionRequest{Policy: subtree.Policy})
				return err
			},
			"ChangeSettings": func() error {
				_, err := n.Admin().ChangeSettings(ctx, &api.ChangeSettingsRequest{PayloadLimit: 1 << 20})
				return err
			},
			"GetProducer": func() error {
				_, err := n.Stream().GetProducer(ctx, &api.GetProducerRequest{ProducerId: make([]byte, 16)})
				return err
			},
		} {
			if err := settled(call); err != nil {
				t.Errorf("%s at %s: %v", name, id, err)
			}
		}
		var r *api.GetRetentionResponse
		err := settled(func() (err error) { r, err = n.Admin().GetRetention(ctx, &api.GetRetentionRequest{}); return err })
		if err != nil || len(r.Policies) != 1 {
			t.Errorf("GetRetention at %s: %v, %v; want the one policy", id, r, err)
		}
		err = settled(func() error {
			_, err := n.Admin().ChangeMember(ctx,
				&api.ChangeMemberRequest{Change: api.ChangeMemberRequest_REMOVE, NodeId: "nobody"})
			return err
		})
		if status.Code(err) != codes.NotFound {
			t.Errorf("removing an unknown node at %s: %v, want NotFound", id, err)
		}
	}
}
