package history

// LookKind says what a Look asks for.
type LookKind string

// The kinds of looks.
const (
	Forward  LookKind = "range"    // all messages, as in an export
	Backward LookKind = "backward" // the same, newest first
	Values   LookKind = "state"    // the last message of each topic; with Since, only of those that have changed
)

// Look is a complete read of the past, with default options: of the messages in (Since, Until].
// Unlike a subscription, it doesn't resume. check.Looks compares it with the final stream. A removal after Horizon
// can't excuse a missing message, and a replaced message may only be missing if Replaced reports it.
type Look struct {
	Kind    LookKind `json:"kind"`
	Filters []string `json:"filters"`
	Since   uint64   `json:"since"`
	Until   uint64   `json:"until"`

	Search   string    `json:"search,omitempty"`  // if not "", only payloads with this text are wanted
	Horizon  uint64    `json:"horizon"`           // a seq that no node had passed when the look ended
	Stopped  *Expired  `json:"stopped,omitempty"` // the gap that ended the look, if any
	Messages []Message `json:"messages"`
	Replaced []Expired `json:"replaced,omitempty"`
}

// Look records a look.
func (r *Recorder) Look(l Look) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.h.Looks = append(r.h.Looks, l)
}
