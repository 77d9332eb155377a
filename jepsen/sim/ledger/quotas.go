package ledger

import (
	"fmt"
	"strings"

	"chorale/internal/message"
	"chorale/jepsen/history"
	"chorale/raftfsm"
)

// This file adds quotas to Truth, the model that replays the committed log to predict each outcome. Publishing raises
// a tenant's usage at once, but removal doesn't lower it. The leader counts what is left, and proposes a Recount.

// quota is a tenant's quota for stored bytes. A tenant is named after the first level of its topics, and no other
// client publishes to them.
type quota struct {
	limit, used uint64
	added       uint64 // all bytes that were ever stored
	refused     bool   // the quota has refused an atomic batch since the last recount
}

// StoredBytes returns how much of a quota a message with this body uses.
func StoredBytes(body []byte) uint64 { return uint64(message.Stride(message.HeadBytes + len(body))) }

// TenantOf returns the name of the tenant to which a topic would belong.
func TenantOf(topic string) string {
	name, _, _ := strings.Cut(topic, "/")
	return name
}

// reserve implements model.State.Reserve. It charges an atomic batch to its quota, or returns false if it doesn't fit.
func (t *Truth) reserve(ab history.AtomicBatch) bool {
	q := t.quotas[TenantOf(ab.Messages[0].Topic)]
	if q == nil {
		return true
	}

	var bytes uint64
	for _, m := range ab.Messages {
		bytes += StoredBytes(m.Body)
	}
	if q.used+bytes > q.limit {
		q.refused = true
		return false
	}

	q.used += bytes
	q.added += bytes
	return true
}

// recount adopts the leader's count, and adds what was stored while the leader counted. It returns an error if the
// result is less than what the tenant still has, because the tenant could then exceed its quota.
func (t *Truth) recount(c raftfsm.Recount) error {
	tenant := c.Usage.Scope.Token
	q := t.quotas[tenant]
	if q == nil || c.Usage.Added > q.added {
		return fmt.Errorf("a count of bytes that were never stored: %+v", c.Usage)
	}

	// Usage.Added is what q.added was when the leader counted. Reliefs only shows that runs have covered a full quota.
	q.used = c.Usage.Bytes + q.added - c.Usage.Added
	if q.refused {
		t.Reliefs++
	}
	q.refused = false

	var left uint64
	for _, m := range t.Stream {
		if TenantOf(m.Topic) == tenant && !m.Removed() {
			left += StoredBytes(m.Body)
		}
	}
	if q.used < left {
		return fmt.Errorf("tenant %s is charged for %d bytes, but has %d", tenant, q.used, left)
	}
	return nil
}
