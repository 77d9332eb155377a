package admin

import (
	"context"

	"chorale/api"
)

// Removal names something to delete: a consumer group, or a backup's pin, which keeps the backup's objects in the
// object store. Set one field. A pin is named by the place where its backup is kept.
type Removal struct {
	Group, Pin string
}

// PreviewRemoval returns whom it would affect to delete a group or a pin.
// It changes nothing. The chorale command shows the result before it deletes one.
func (a *Admin) PreviewRemoval(ctx context.Context, of Removal) ([]*api.Impact, error) {
	r, err := a.stub.PreviewRemoval(ctx, &api.PreviewRemovalRequest{Group: of.Group, Pin: of.Pin})
	return r.GetImpacts(), err
}
