package service

import "context"

// A dry run asks whether the cluster would accept a change, for the previews of the console. It runs the call's own
// handler, which stops just before the Raft log and tries the change on this node's state.
//
// A dry run isn't a field of the request, because a leader that doesn't know the field would make the change.

type dryRunKey struct{}

func isDryRun(ctx context.Context) bool { return ctx.Value(dryRunKey{}) != nil }

// Dry runs. Lookup doesn't find them. Only a handler that asks isDryRun can have one.
var (
	TryCreateToken    = dryRun(CreateToken)
	TryRotateToken    = dryRun(RotateToken)
	TryRenewToken     = dryRun(RenewToken)
	TrySetQuota       = dryRun(SetQuota)
	TryChangeSettings = dryRun(ChangeSettings)
)

func dryRun[Q, R any](call *Unary[Q, R]) *Unary[Q, struct{}] {
	handle := func(s *Caller, ctx context.Context, q *Q) (*struct{}, error) {
		_, err := call.handle(s, context.WithValue(ctx, dryRunKey{}, true), q)
		return &struct{}{}, err
	}
	return &Unary[Q, struct{}]{rule{"Try" + call.name, call.audience, current}, handle}
}
