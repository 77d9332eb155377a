package raftfsm

import (
	"errors"
	"fmt"
	"slices"

	"chorale/retention"
	"chorale/segments"
)

// Errors of commands about retention.
var (
	// ErrBadRetention is returned for a negative limit.
	ErrBadRetention = errors.New("bad retention")
	// ErrNotExpired is returned for deleting messages that must be kept.
	ErrNotExpired = errors.New("not expired")
	// ErrDeletedAlready is returned if the messages are already deleted.
	ErrDeletedAlready = errors.New("deleted already")
	// ErrRulesChanged is returned for a command that was made for earlier rules.
	ErrRulesChanged = errors.New("the rules have changed")
	// ErrBadDrop is returned for dropping files that aren't in the manifest, or that are needed.
	ErrBadDrop = errors.New("these files can't be dropped")
)

// Retention limits the whole stream: the oldest ranges of files that exceed one of the limits may be
// deleted. 0 means no limit.
type Retention struct {
	// Age is in ns of uptime. A range may be deleted when its newest message is older.
	Age int64
	// Bytes is the size of the files. A range may be deleted when the newer ranges hold at least this many bytes.
	Bytes int64
}

func (f *FSM) setRetention(_ uint64, r Retention) error {
	if r.Age < 0 || r.Bytes < 0 {
		return fmt.Errorf("%w: age of %d ns, %d bytes: limits can't be negative, and 0 means none", ErrBadRetention, r.Age, r.Bytes)
	}
	f.mu.Lock()
	f.state.retention = r
	f.mu.Unlock()
	return nil
}

// Oldest returns the first seq that must be kept, which is the start of a range. older is the last message
// that is older than Age. The newest range is always kept.
func (r Retention) Oldest(m segments.Manifest, older uint64) uint64 {
	ranges := m.Ranges()
	var newer int64 // bytes of the ranges after the one in the loop
	for i := len(ranges) - 1; i > 0; i-- {
		for _, f := range ranges[i].Files {
			newer += f.Bytes
		}
		if last := ranges[i-1].Last; r.Age > 0 && last <= older || r.Bytes > 0 && newer >= r.Bytes {
			return ranges[i].First
		}
	}
	return m.Oldest()
}

// Expire is the command that deletes all ranges of files before a seq. Package node/expiry proposes it.
type Expire struct {
	Uptime int64 // of the cluster, ns
	// Oldest is the first seq that is kept, the start of a range. 0 only moves the uptime.
	Oldest uint64
}

// expire checks the command against the current retention, which may have changed since the leader proposed
// it. It also advances the uptime, so that messages expire even if nothing is published.
func (f *FSM) expire(_ uint64, x Expire) error {
	f.age(x.Uptime)
	if x.Oldest == 0 {
		return nil
	}
	r, m := f.state.retention, f.history.Manifest()
	if keep := r.Oldest(m, f.Before(f.state.clock.uptime-r.Age)); x.Oldest > keep {
		return fmt.Errorf("%w: only messages before %d can be deleted, not before %d", ErrNotExpired, keep, x.Oldest)
	}
	if x.Oldest <= m.Oldest() {
		return fmt.Errorf("%w: the oldest message is %d", ErrDeletedAlready, m.Oldest())
	}
	var e segments.Edit
	i := 0
	for ; m.Files[i].Last < x.Oldest; i++ {
		e.Remove = append(e.Remove, m.Files[i].Hash)
	}
	if m.Files[i].First != x.Oldest {
		return fmt.Errorf("%w: %d is not the start of a range", ErrNotExpired, x.Oldest)
	}
	return f.changeFiles(e)
}

// Subtrees is the retention of subtrees: the rules in force, and the trim points that they and
// earlier rules have set. Immutable.
type Subtrees struct {
	Rules      retention.Rules
	TrimPoints *retention.TrimPoints
}

// SetRules replaces the rules of subtrees.
type SetRules struct {
	Known uint64 // version (Rules.Number) of the rules that it replaces
	Rules []retention.Rule
}

func (f *FSM) setRules(_ uint64, c SetRules) error {
	next, err := f.state.subtrees.replace(c)
	if err == nil {
		f.setSubtrees(next)
	}
	return err
}

// replace returns the state with other rules. A client may repeat a change because the answer was lost. Then
// it succeeds again.
func (s Subtrees) replace(c SetRules) (Subtrees, error) {
	rules := retention.RulesAfter(c.Known, c.Rules)
	if rules.Number == s.Rules.Number && slices.Equal(rules.List, s.Rules.List) {
		return s, nil
	}
	if c.Known != s.Rules.Number {
		return s, fmt.Errorf("%w: they have number %d, and the change is for number %d", ErrRulesChanged, s.Rules.Number, c.Known)
	}
	if err := rules.Check(); err != nil {
		return s, err
	}
	filters := make([]string, 0, len(rules.List)+len(s.TrimPoints.List()))
	for _, r := range rules.List {
		filters = append(filters, r.Filter)
	}
	for _, f := range s.TrimPoints.List() {
		filters = append(filters, f.Filter)
	}
	slices.Sort(filters)
	if n := len(slices.Compact(filters)); n > retention.MaxTrimPoints {
		return s, fmt.Errorf("%w set: including the trim points kept from earlier rules, there are %d filters: at most %d are allowed", retention.ErrBad, n, retention.MaxTrimPoints)
	}
	return Subtrees{rules, s.TrimPoints}, nil
}

// Trim is the command that raises the trim points of some rules.
type Trim struct {
	Rules  uint64 // version (Rules.Number) of the rules that the trim points are for
	Uptime int64  // of the cluster, ns
	Points []RulePoint
}

// RulePoint is the trim point of one rule.
type RulePoint struct {
	Rule int    // its index in the rules
	Seq  uint64 // the first message that is kept
}

// trim raises trim points if the rules and the manifest allow it. Like expire, it advances the uptime.
func (f *FSM) trim(_ uint64, t Trim) error {
	f.age(t.Uptime)
	next, err := f.state.subtrees.raise(t, f.history.Manifest(), func(age int64) uint64 { return f.Before(f.state.clock.uptime - age) })
	if err == nil {
		f.setSubtrees(next)
	}
	return err
}

// raise returns the state with all trim points of t, or an error. older returns the last message that is
// older than an age. The manifest can't prove that a limit in bytes is exceeded, so raise only checks that
// the trim point is the start of a range, and otherwise trusts the leader.
func (s Subtrees) raise(t Trim, m segments.Manifest, older func(age int64) uint64) (Subtrees, error) {
	if t.Rules != s.Rules.Number {
		return s, fmt.Errorf("%w: they have number %d, and the trim points are for number %d", ErrRulesChanged, s.Rules.Number, t.Rules)
	}
	raised := make([]retention.TrimPoint, 0, len(t.Points))
	for _, p := range t.Points {
		if p.Rule < 0 || p.Rule >= len(s.Rules.List) {
			return s, fmt.Errorf("%w: there is no rule %d", ErrNotExpired, p.Rule)
		}
		rule := s.Rules.List[p.Rule]
		if now := s.TrimPoints.Of(rule.Filter); p.Seq <= now {
			return s, fmt.Errorf("%w: the trim point of %s is %d", ErrDeletedAlready, rule.Filter, now)
		}
		startsRange := slices.ContainsFunc(m.Files, func(f segments.FileMeta) bool { return f.First == p.Seq })
		if !(rule.Age > 0 && p.Seq <= older(rule.Age)+1) && !(rule.Bytes > 0 && startsRange) {
			return s, fmt.Errorf("%w: messages of %s before %d", ErrNotExpired, rule.Filter, p.Seq)
		}
		raised = append(raised, retention.TrimPoint{Filter: rule.Filter, Seq: p.Seq})
	}
	return Subtrees{s.Rules, s.TrimPoints.With(raised...)}, nil
}

func (f *FSM) setSubtrees(s Subtrees) {
	f.mu.Lock()
	f.state.subtrees = s
	f.mu.Unlock()
	f.trimPoints.Store(s.TrimPoints)
}

// TrimPoints returns the trim points of subtrees. A trim point is raised before files lose messages, so the
// trim points explain each message that is missing from the files.
func (f *FSM) TrimPoints() *retention.TrimPoints { return f.trimPoints.Load() }

// Subtrees returns the retention of subtrees.
func (f *FSM) Subtrees() Subtrees {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.subtrees
}

// DropFiles is the command that removes files without any messages after their trim points. They are in the
// order of the manifest.
type DropFiles struct{ Files []segments.Hash }

func (f *FSM) dropFiles(_ uint64, d DropFiles) error {
	e, err := d.edit(f.history.Manifest(), f.state.subtrees.TrimPoints, f.state.job.Inputs)
	if err != nil {
		return err
	}
	return f.changeFiles(e)
}

// edit returns the edit that removes the files, or an error. The manifest doesn't list the topics of a file.
// So edit trusts the leader, unless the manifest and the trim points prove it wrong. Each range must keep a
// file. The inputs of the active job must stay, because otherwise the job would end.
func (d DropFiles) edit(m segments.Manifest, points *retention.TrimPoints, inputs []segments.Hash) (segments.Edit, error) {
	e := segments.Edit{Remove: d.Files, Trims: true}
	rest := d.Files
	for _, r := range m.Ranges() {
		before := len(rest)
		for _, f := range r.Files {
			if len(rest) == 0 || f.Hash != rest[0] {
				continue
			}
			rest = rest[1:]
			if below := points.Reach(f.Ancestor); below < f.First+f.Messages {
				return e, fmt.Errorf("%w: %s has %d messages from %d on, and the highest trim point of its topics is %d", ErrBadDrop, f.Name(), f.Messages, f.First, below)
			}
			if slices.Contains(inputs, f.Hash) {
				return e, fmt.Errorf("%w: the active compaction job reads %s", ErrBadDrop, f.Name())
			}
		}
		if before-len(rest) == len(r.Files) {
			return e, fmt.Errorf("%w: the range %d to %d would have no file", ErrBadDrop, r.First, r.Last)
		}
	}
	if len(rest) > 0 || len(d.Files) == 0 {
		return e, fmt.Errorf("%w: %d of %d are not in the manifest, or out of order", ErrBadDrop, len(rest), len(d.Files))
	}
	return e, nil
}
