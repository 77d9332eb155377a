package verify

import (
	"fmt"
	"slices"
	"strconv"

	"chorale/api"
)

// This file describes a gap, and converts it from and to the forms in which a node sends it.

// Cause says why messages are missing.
type Cause uint8

// The causes. See docs/how-to/retention.md.
const (
	CauseExpired  Cause = iota // a policy limits their age or size
	CauseReplaced              // the topic keeps only its last messages
	CauseDeleted               // their topics were deleted, and the subscriber can't do without them
)

var causes = []string{api.CauseExpired, api.CauseReplaced, api.CauseDeleted}

// String returns "expired", "replaced" or "deleted".
func (c Cause) String() string { return causes[c] }

// MarshalText returns the result of String.
func (c Cause) MarshalText() ([]byte, error) { return []byte(c.String()), nil }

// UnmarshalText is the inverse of MarshalText.
func (c *Cause) UnmarshalText(text []byte) error {
	*c = CauseOf(string(text))
	return nil
}

// CauseOf is the inverse of Cause.String. An unknown cause counts as CauseExpired, so that it isn't taken as harmless.
func CauseOf(text string) Cause { return Cause(max(slices.Index(causes, text), 0)) }

// Expired says that messages of a topic were removed before they could be delivered, for any Cause. The message with
// seq Last was removed. Other messages of the topic between After and Last may have been removed too.
//
// A read of the state at a moment reports each topic whose last message as of that moment is removed. That message may
// have had a lower seq than Last.
type Expired struct {
	Topic       string
	After, Last uint64
	// Forgotten means that Topic is a filter. The cluster no longer knows the names of the affected topics. It only knows
	// that matching messages in (After, Last] may have been deleted. A read that ends at a moment reports such a gap too,
	// if only later messages could show which topics were affected.
	Forgotten bool
	Cause     Cause
}

// String describes the gap in a sentence.
func (e Expired) String() string {
	what := "have expired"
	switch {
	case e.Cause == CauseDeleted:
		what = "may have been deleted with their topic"
	case e.Forgotten && e.Cause == CauseReplaced:
		what = "may have been replaced by newer ones"
	case e.Forgotten:
		what = "may have expired"
	case e.Cause == CauseReplaced:
		what = "were replaced by newer ones"
	}
	return fmt.Sprintf("messages of %s after seq %d up to %d %s", e.Topic, e.After, e.Last, what)
}

// ExpiredOf converts a gap of a response.
func ExpiredOf(g *api.Expired) Expired {
	return Expired{Topic: g.Topic, After: g.After, Last: g.Last, Forgotten: g.Forgotten, Cause: CauseOf(g.Cause)}
}

// Details returns the metadata of an error with api.ReasonExpired.
func Details(e Expired) map[string]string {
	return map[string]string{
		"topic":     e.Topic,
		"after":     fmt.Sprint(e.After),
		"last":      fmt.Sprint(e.Last),
		"forgotten": fmt.Sprint(e.Forgotten),
		"cause":     e.Cause.String(),
	}
}

// ExpiredIn returns the gap in the Details of a node's error, if there is one.
func ExpiredIn(err error) (_ Expired, ok bool) {
	after, _ := strconv.ParseUint(api.Detail(err, "after"), 10, 64)
	last, _ := strconv.ParseUint(api.Detail(err, "last"), 10, 64)
	cause := api.Detail(err, "cause")
	return Expired{
		Topic: api.Detail(err, "topic"), After: after, Last: last, Forgotten: api.Detail(err, "forgotten") == "true",
		Cause: CauseOf(cause),
	}, cause != ""
}
