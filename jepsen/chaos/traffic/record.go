// Package traffic has clients that use a cluster of real processes and record a history: publishers with single, atomic
// and conditional publishes, readers that follow the stream or recover from all kinds of positions, and an operator
// that sets retention. Most of them use the Go client. Some use the Python client, in processes of their own.
package traffic

import (
	"bytes"
	"cmp"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chorale/client"
	"chorale/internal/message"
	"chorale/jepsen/history"
)

// Record is the history of a cluster's clients. It is safe for concurrent use.
type Record struct {
	history.Recorder
	root      string
	goLibrary goLibrary
	start     time.Time

	// Readers wait while stalls is above 0. The field stalled counts the waiting readers.
	stalls, stalled atomic.Int64

	mu     sync.Mutex
	oldest uint64            // the first seq that was acknowledged to a publisher
	newest uint64            // the newest seq that was acknowledged to a publisher
	bodies map[uint64][]byte // of the messages that readers got, by seq
	errs   []history.Note
}

// OwnRoot is the root for a cluster that has no other clients.
const OwnRoot = "app"

// NewRecord returns an empty record for clients that publish to the subtree root. If root is OwnRoot, some
// of the clients read the whole stream. With any other root, they read only that subtree, so the cluster
// can have other messages.
func NewRecord(root string, dialer Dialer) *Record {
	return &Record{root: root, goLibrary: goLibrary{dialer}, start: time.Now(), bodies: map[uint64][]byte{}}
}

// SetDialer replaces the dialer, for a cluster that has started after the record. Call it before any client starts.
func (r *Record) SetDialer(d Dialer) { r.goLibrary.dialer = d }

// Now returns the time since the record was created.
func (r *Record) Now() time.Duration { return time.Since(r.start) }

// Fail records an error that a client returned to its caller. The client library must hide faults from its callers, so
// each such error is a finding.
func (r *Record) Fail(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.errs = append(r.errs, history.Note{At: r.Now(), Text: err.Error()})
}

// Errors returns what was passed to Fail.
func (r *Record) Errors() []history.Note {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.errs)
}

// Acknowledge records that a seq was acknowledged to a publisher.
func (r *Record) Acknowledge(seq uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.oldest = cmp.Or(r.oldest, seq)
	r.newest = max(r.newest, seq)
}

// position returns a random position among the acknowledged messages.
func (r *Record) position(rng *rand.Rand) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.newest - rng.Uint64N(r.newest-r.oldest+1)
}

// positionBehind returns the position n messages before the newest acknowledged one, but not before the oldest.
func (r *Record) positionBehind(n uint64) uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.newest - min(n, r.newest-r.oldest)
}

// Acknowledged returns the newest seq that was acknowledged to a publisher.
func (r *Record) Acknowledged() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.newest
}

// share saves memory: if another reader has received the same body at this seq, share returns that reader's copy.
func (r *Record) share(seq uint64, body []byte) []byte {
	r.mu.Lock()
	defer r.mu.Unlock()

	first, ok := r.bodies[seq]
	if !ok {
		r.bodies[seq] = body
	}
	if bytes.Equal(first, body) {
		return first
	}
	return body
}

// Body returns headers and payload as nodes store them, or their hash if they are large.
func Body(headers []client.Header, payload []byte) []byte {
	return history.Shorten(message.NewRecord(message.Draft{Headers: headers, Payload: payload}, 0, 1, 0, 0).Body())
}
