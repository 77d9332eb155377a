// Package retention defines rules and trim points. A rule is the retention policy of a subtree or a topic. A trim point
// records which messages a rule has removed. See internal/retention/DESIGN.md.
package retention

import (
	"errors"
	"fmt"
	"strings"

	"chorale/internal/topic"
)

// ErrBad means that a rule, a set of rules or a trim point is invalid.
var ErrBad = errors.New("invalid retention policy")

const (
	// MaxRules is the maximum number of rules.
	MaxRules = 1000
	// A leftover is the trim point of a removed rule. The leader refuses rules for new filters at MaxLeftovers, or if more
	// than MaxLastingLeftovers are outside of all age limits. There are exceptions; see expiry.CheckLeftovers.
	MaxLeftovers, MaxLastingLeftovers = 8192, 4096
	// MaxKeepLast is the highest value of Rule.KeepLast. The leader needs 16 bytes of memory for each message that such a
	// rule keeps.
	MaxKeepLast = 10_000
	// WholeStream stands in place of a filter in the policy and the trim point of the whole stream. Rules can't use it.
	// Unlike the filter **, it includes the reserved topics.
	WholeStream = "**"
)

// Rule is the retention policy of a subtree or a topic. Messages that exceed any limit may be removed.
type Rule struct {
	Filter string `json:"filter,omitzero"` // a/b/**, or a/b
	// Age is in nanoseconds of the cluster's uptime, so a wrong wall clock can't delete anything. 0 means no limit.
	Age int64 `json:"age,omitzero"`
	// Bytes is how many bytes of matching records to keep. This limit never leaves fewer, but may leave more. Once newer
	// files hold this many matching bytes, the matching messages in older files can expire. 0 means no limit.
	Bytes int64 `json:"bytes,omitzero"`
	// KeepLast is how many of its newest messages each matching topic keeps. 0 means no limit.
	KeepLast int64 `json:"keep_last,omitzero"`
}

// Check returns an ErrBad if the rule is invalid.
func (r Rule) Check() error {
	if err := CheckFilter(r.Filter); err != nil {
		return err
	}
	if r.KeepLast < 0 || r.KeepLast > MaxKeepLast {
		return fmt.Errorf("%w for %q: can't keep the last %d messages per topic: want at most %d",
			ErrBad, r.Filter, r.KeepLast, MaxKeepLast)
	}

	noLimit := r.Age == 0 && r.Bytes == 0 && r.KeepLast == 0
	if r.Age < 0 || r.Bytes < 0 || noLimit {
		return fmt.Errorf("%w for %q: age %d ns, %d bytes: want at least one limit above 0, and none below 0",
			ErrBad, r.Filter, r.Age, r.Bytes)
	}
	return nil
}

// CheckFilter returns an ErrBad if the filter is not allowed in a rule.
func CheckFilter(filter string) error {
	if filter == WholeStream {
		return fmt.Errorf("%w: want a subtree such as a/b/**, or one topic; ** is the whole stream", ErrBad)
	}

	name, _ := cutSubtree(filter)
	if strings.Contains(name, "*") || strings.Contains("/"+name+"/", "/+/") { // for +, Validate would advise *
		return fmt.Errorf("%w: %q: want a subtree such as a/b/**, or one topic. A policy can't have a wildcard in the "+
			"middle, and topics can't be renamed. To keep one kind of message for its own time, put the kind before "+
			"the ID, as in bank/trades/ID", ErrBad, filter)
	}
	if err := topic.Validate(name); err != nil {
		return fmt.Errorf("%w: %w", ErrBad, err)
	}
	return nil
}

// Narrow returns the part of a filter to which the policy or trim point with the given scope applies, or "". A scope is
// a filter or WholeStream.
func Narrow(scope, filter string) string {
	if scope == WholeStream {
		return filter
	}
	return topic.Intersect(scope, filter)
}

// cutSubtree returns the filter without its trailing "/**", and reports whether the filter is a subtree. For the
// whole stream, the name is "".
func cutSubtree(filter string) (name string, below bool) {
	if filter == WholeStream {
		return "", true
	}
	return strings.CutSuffix(filter, "/"+WholeStream)
}

// Unlimited reports whether the rule has no limit. Setting such a rule removes the rule of its filter.
func (r Rule) Unlimited() bool { return r == Rule{Filter: r.Filter} }

// Loosens reports whether r raises or removes any limit of the old rule.
// A narrower administrator than the one who has set a rule may only tighten it.
func (r Rule) Loosens(old Rule) bool {
	loosens := func(limit, old int64) bool { return old > 0 && (limit == 0 || limit > old) }
	return loosens(r.Age, old.Age) || loosens(r.Bytes, old.Bytes) || loosens(r.KeepLast, old.KeepLast)
}
