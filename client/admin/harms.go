package admin

import (
	"context"

	"chorale/api"
)

// Removal names something to delete or to revoke. Set one field. The place of a backup stands for its pin.
type Removal struct {
	Group, Token, Pin string
	// Rotation names a token that gets a new secret. Certificate is a common name.
	Rotation, Certificate string
}

// PreviewRemoval returns whom it would harm to delete a group or a pin, or to revoke a token,
// its secret or a certificate.
func (a *Admin) PreviewRemoval(ctx context.Context, of Removal) ([]*api.Harm, error) {
	q := &api.PreviewRemovalRequest{
		Group: of.Group, Token: of.Token, Pin: of.Pin,
		Rotation: of.Rotation, Certificate: of.Certificate,
	}
	r, err := a.stub.PreviewRemoval(ctx, q)
	return r.GetHarms(), err
}
