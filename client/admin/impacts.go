package admin

import (
	"context"

	"chorale/api"
)

// Removal names something to delete. Set one field. The place of a backup stands for its pin.
type Removal struct {
	Group, Pin string
}

// PreviewRemoval returns whom it would affect to delete a group or a pin.
func (a *Admin) PreviewRemoval(ctx context.Context, of Removal) ([]*api.Impact, error) {
	r, err := a.stub.PreviewRemoval(ctx, &api.PreviewRemovalRequest{Group: of.Group, Pin: of.Pin})
	return r.GetImpacts(), err
}
