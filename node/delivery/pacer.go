package delivery

import (
	"context"

	"chorale/node/recovery/subscription"
)

// pacer applies the read quotas to a subscription. Call admit before each read, and charge after it.
//
// The files are decoded in windows of up to several MiB, and a reader that pauses can lose its window. If a quota
// paused it after each frame, it could pay for the same window again and again. So the subscription reads in turns.
// It waits for the quota only before a turn, and the turn lasts until the window that it has loaded is delivered.
// In the tip, each read is a turn.
//
// For example, at 1 MiB per second, a turn loads 4 MiB, and sends them as 16 frames. The next turn begins 4 s later.
type pacer struct {
	metered *MeteredRead
	sub     *subscription.Subscription
	charged int64 // the part of sub.BytesExamined that the quotas have seen

	// A turn first loads its window, which can take several reads. Its deposit stays with the quotas meanwhile.
	loading bool
	from    uint64
	deposit int64

	// It then goes on up to the seq "end", unless that costs more than loading did. So neither a costly search nor a
	// client that keeps losing its window escapes the quota.
	end    uint64
	credit int64
}

// admit waits for the quotas, unless the turn continues. See MeteredRead.Take for the deposit and for keepAlive.
func (p *pacer) admit(ctx context.Context, deposit int64, keepAlive func() error) error {
	if p.loading || (p.sub.Position() < p.end && p.credit >= 0) {
		return ctx.Err()
	}
	if err := p.metered.Take(ctx, deposit, keepAlive); err != nil {
		return err
	}

	p.loading = p.sub.InHistory() && !p.sub.FindingValues()
	p.from, p.deposit = p.sub.Position(), deposit
	p.end, p.credit = 0, 0
	return nil
}

// charge pays for what the subscription has examined since the last call, and for the work of a search.
func (p *pacer) charge(searched int64) {
	examined := p.sub.BytesExamined()
	cost := examined - p.charged + searched
	p.charged = examined

	switch {
	case !p.loading:
		p.credit -= cost
	case p.sub.Position() == p.from && searched == 0:
		p.credit += cost
		p.metered.Charge(cost)
		return
	default:
		p.loading, p.end = false, p.sub.Loaded()
		p.credit += cost
	}
	p.metered.settle(cost, p.deposit)
	p.deposit = 0
}

// close closes the subscription, and returns the deposit of an unfinished turn.
func (p *pacer) close() {
	p.sub.Close()
	p.loading = false
	p.charge(0)
}
