package delivery

import "chorale/node/recovery/subscription"

// pacer applies the read quotas to a subscription. Before each read, wait for them unless inTurn, and call begin. Call
// charge after the read.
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

	// It then goes on up to the seq "end", unless that costs more than loading did. So neither a costly search nor a
	// client that keeps losing its window escapes the quota.
	end    uint64
	credit int64
}

// inTurn reports whether the next read continues a turn.
func (p *pacer) inTurn() bool { return p.loading || (p.sub.Position() < p.end && p.credit >= 0) }

// begin begins a turn, unless one continues.
func (p *pacer) begin() {
	if !p.inTurn() {
		p.loading = p.sub.InHistory() && !p.sub.FindingValues()
		p.from, p.end, p.credit = p.sub.Position(), 0, 0
	}
}

// charge pays for what the subscription has examined, and for the work of a search. A window is paid for when it is
// loaded.
func (p *pacer) charge(searched int64) {
	if stillLoading := p.loading && p.sub.Position() == p.from && searched == 0; stillLoading {
		return
	}

	examined := p.sub.BytesExamined()
	cost := examined - p.charged + searched
	p.charged = examined
	p.metered.Charge(cost)

	if p.loading {
		p.loading, p.end, p.credit = false, p.sub.Loaded(), cost
	} else {
		p.credit -= cost
	}
}

// close closes the subscription, and pays for an unfinished turn.
func (p *pacer) close() {
	p.sub.Close()
	p.loading = false
	p.charge(0)
}
