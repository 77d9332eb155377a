package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/human"
	"chorale/internal/topic"
)

// Without its last checkpoint, an import would store all records again. So each topic of checkpoints gets a policy that
// keeps its last message, and the cluster then refuses a wider limit on age or size.
//
// If such a limit is there first, the policy must repeat it, and the checkpoint can expire during a long pause. But the
// policy stays, and is set only after the first checkpoint. So a policy without a checkpoint reveals the loss.

// policyFor returns the policy to set for the checkpoints of a restored source, or nil if they need none.
func (im *Import) policyFor(ctx context.Context, s *source) (*admin.RetentionPolicy, error) {
	current, err := admin.New(im.target).Retention(ctx)
	if err != nil {
		return nil, err
	}

	policy := &admin.RetentionPolicy{Filter: s.checkpointTopic, KeepLast: 1}
	var hasOwn, counted bool
	for _, p := range current.Policies {
		if topic.Covers(p.Filter, policy.Filter) {
			hasOwn, counted = hasOwn || p.Filter == policy.Filter, counted || p.KeepLast > 0
			policy.MaxAge = lowerLimit(policy.MaxAge, p.MaxAge.AsDuration())
			policy.MaxBytes = lowerLimit(policy.MaxBytes, p.MaxBytes)
		}
	}

	switch {
	case hasOwn && im.mustNoticeExpiry(policy) && s.checkpointSeq == 0:
		return nil, errors.New("it has a retention policy, but no checkpoint, so the last one has expired or was deleted. " +
			"To store all of Kafka's records again, add --allow-expiry")
	case hasOwn, counted && !expires(policy):
		return nil, nil
	}
	return policy, nil
}

// lowerLimit returns the stricter of two limits, of which 0 means none.
func lowerLimit[T time.Duration | uint64](a, b T) T { return cmp.Or(min(a, b), max(a, b)) }

func expires(p *admin.RetentionPolicy) bool { return p.MaxAge > 0 || p.MaxBytes > 0 }

func (im *Import) mustNoticeExpiry(p *admin.RetentionPolicy) bool {
	return expires(p) && !im.AllowExpiry
}

// setPolicies stores the checkpoints, and then sets the policies of policyFor. That takes the admin right, without
// which the import only works if its checkpoints don't expire.
func (im *Import) setPolicies(ctx context.Context) error {
	if len(im.policies) == 0 {
		return nil
	}
	if err := im.flush(ctx); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, im.Timeout)
	defer cancel()
	for _, policy := range im.policies {
		_, err := admin.New(im.target).SetRetention(ctx, *policy)
		switch {
		case err == nil:
		case !errors.Is(err, client.ErrDenied):
			return fmt.Errorf("can't set the retention policy for %s: %w", policy.Filter, err)
		case im.mustNoticeExpiry(policy):
			return fmt.Errorf("retention can delete the last checkpoint, and the next run would then store all records "+
				"again. To notice that, the import needs the admin right for %s. Use a token that has it, choose other "+
				"--checkpoints, or accept the risk with --allow-expiry", policy.Filter)
		case !expires(policy):
			im.Notify("warning: a later retention policy could delete the last checkpoint. Ask an administrator to run " +
				"this, which deletes only the needless older ones: chorale retention set --keep-last 1 " +
				human.Argument(policy.Filter))
		}
	}
	im.policies = nil
	return nil
}
