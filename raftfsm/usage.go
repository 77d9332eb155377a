package raftfsm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"chorale/internal/access"
	"chorale/internal/message"
)

// This file enforces the quotas on stored bytes. The scope of a quota is what it limits: a tenant or a subtree.
//
// Each such quota has exactly one Usage, so a publish can charge it without a check for nil. A new Usage begins at 0.
// The messages that were stored earlier count from the leader's first Recount on.

// ErrOutdatedCount is returned for a Recount whose quota was removed in the meantime.
var ErrOutdatedCount = errors.New("the count is outdated")

// Usage says how much of a quota for stored bytes is used. The state machine adds each message that it stores. It can't
// tell how many bytes retention has deleted, so the leader counts what is left, and proposes a Recount.
// Counting reads files, so the leader has a worker for each Tenant. One tenant's quotas then can't hold up all others.
type Usage struct {
	ID     uint64       `json:"id,omitzero"` // the index of the entry that set the quota
	Scope  access.Scope `json:"scope,omitzero"`
	Tenant access.ID    `json:"tenant,omitzero"` // that set the quota, or 0 for an operator
	Limit  uint64       `json:"limit,omitzero"`
	Bytes  uint64       `json:"bytes,omitzero"` // of padded records
	Added  uint64       `json:"added,omitzero"` // all bytes that were stored since the quota was set
}

// usages holds the Usage of each scope whose quota limits the stored bytes.
type usages map[access.Scope]*Usage

func newUsages(list []Usage) usages {
	all := usages{}
	for _, u := range list {
		all[u.Scope] = &u
	}
	return all
}

// list returns a copy, sorted by ID.
func (all usages) list() (out []Usage) {
	for _, u := range all {
		out = append(out, *u)
	}
	slices.SortFunc(out, func(a, b Usage) int { return cmp.Compare(a.ID, b.ID) })
	return out
}

// updateUsages adds and removes usages after a tenant has changed the quotas. One change adds at most one quota, so
// the entry's index can be its ID. The default quota has no usage, because it is only what new tenants begin with.
func (f *FSM) updateUsages(index uint64, tenant *access.Token) {
	f.mu.Lock()
	defer f.mu.Unlock()

	next := usages{}
	for _, l := range f.state.access.Limits(access.Root) {
		if l.StoredBytes == 0 || l.Default {
			continue
		}

		u := f.state.usages[l.Scope]
		if u == nil {
			u = &Usage{ID: index, Scope: l.Scope}
			if !tenant.Operator() {
				u.Tenant = tenant.ID
			}
		}
		u.Limit = l.StoredBytes
		next[l.Scope] = u
	}
	f.state.usages = next
}

// chargeQuotas adds an atomic batch of n messages to the quotas of its tenant and of its subtrees. If the atomic batch
// exceeds any of them, chargeQuotas changes nothing and returns false. The caller must hold f.mu.
func (f *FSM) chargeQuotas(records []byte, n int, b *message.Batch) bool {
	if len(f.state.usages) == 0 {
		return true
	}

	// Charge first and undo afterwards, so that the usual case takes one pass.
	fits := true
	f.eachCharge(records, n, b, func(u *Usage, bytes uint64) {
		u.Bytes += bytes
		u.Added += bytes
		fits = fits && u.Bytes <= u.Limit
	})

	if !fits {
		f.eachCharge(records, n, b, func(u *Usage, bytes uint64) {
			u.Bytes -= bytes
			u.Added -= bytes
		})
	}
	return fits
}

// eachCharge calls charge for each message of an atomic batch and each quota that it counts toward. The audit log is
// exempt, because raising a full quota needs an audit record.
func (f *FSM) eachCharge(records []byte, n int, b *message.Batch, charge func(u *Usage, bytes uint64)) {
	tenant := f.state.access.ByID(access.ID(b.Tenant))
	for range n {
		r := first(records)
		name := b.Topics[r.Topic()] // until it is stamped, a record has an index in place of the topic ID
		bytes := message.Stride(len(r))
		if tenant != nil && tenant.Quota.StoredBytes > 0 && string(name) != access.AuditTopic {
			charge(f.state.usages[access.Scope{Token: tenant.Name}], uint64(bytes))
		}
		if f.state.access.HasSubtreeLimits() && string(name) != access.AuditTopic {
			for l := range f.state.access.SubtreeLimits(borrow(name)) {
				if l.StoredBytes > 0 {
					charge(f.state.usages[l.Scope], uint64(bytes))
				}
			}
		}
		records = records[bytes:]
	}
}

// Recount is the command that corrects a Usage.
type Recount struct {
	// Usage is a result of FSM.Usage, but its Bytes are what the leader has counted in the messages up to that moment.
	Usage Usage `json:"usage,omitzero"`
}

// recount sets the counted bytes, and adds what was stored while the leader counted.
// For example, it has counted 400 bytes as of Added = 1,000. If Added is now 1,050, the usage becomes 450.
//
// A quota that was removed and set again has a new ID, and its Added has restarted at 0. So an older count is refused.
func (f *FSM) recount(_ uint64, c Recount) error {
	u := f.state.usages[c.Usage.Scope]
	if u == nil || u.ID != c.Usage.ID || u.Added < c.Usage.Added {
		return fmt.Errorf("%w: %v", ErrOutdatedCount, c.Usage.Scope)
	}

	f.mu.Lock()
	u.Bytes = c.Usage.Bytes + u.Added - c.Usage.Added
	f.mu.Unlock()
	return nil
}

// Usage returns a copy of the usage of all quotas for stored bytes, and the stream's last seq at the time of the copy.
func (f *FSM) Usage() (all []Usage, end uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.usages.list(), f.state.seq
}
