package raftfsm

import (
	"errors"
	"fmt"
	"slices"

	"chorale/retention"
	"chorale/segments"
	"chorale/topic"
)

// Errors of commands about retention.
var (
	// ErrBadRetention is returned for a negative limit.
	ErrBadRetention = errors.New("bad retention")
	// ErrNotExpired is returned if a command would delete messages that must be kept.
	ErrNotExpired = errors.New("not expired")
	// ErrDeletedAlready is returned if the messages are already deleted.
	ErrDeletedAlready = errors.New("deleted already")
	// ErrRulesChanged is returned if a command is based on an outdated version of the rules.
	ErrRulesChanged = errors.New("the rules have changed")
	// ErrBadDrop is returned if DropFiles names a file that isn't in the manifest or is still needed.
	ErrBadDrop = errors.New("these files can't be dropped")
)

// Retention is the retention policy for the whole stream. When either limit is exceeded, it deletes whole ranges,
// oldest first. A range is a set of files that cover the same seqs. A limit of 0 means no limit.
type Retention struct {
	// Age is in ns of uptime. A range may be deleted when its newest message is older than Age.
	Age int64
	// Bytes limits the total file size. A range may be deleted when all newer ranges together hold at least this many bytes.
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

// Oldest returns the first seq that must be kept, which is the start of a range. The argument "older" is the seq
// of the last message that is older than r.Age. The newest range is always kept.
func (r Retention) Oldest(m segments.Manifest, older uint64) uint64 {
	ranges := m.Ranges()
	var newer int64 // total size of ranges[i:]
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
	Uptime int64 // the cluster's uptime in ns
	// Oldest is the first seq to keep. It must be the start of a range. If it is 0, the command only advances the uptime.
	Oldest uint64
}

// expire deletes the ranges before x.Oldest if the current policy allows it. The policy may have changed since the
// leader proposed the command. expire also advances the uptime, so that messages expire even if nothing is published.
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

// Subtrees holds the retention rules and trim points of subtrees. A trim point is the first seq that retention keeps.
// A trim point stays in effect even if its rule is removed. Subtrees is immutable.
type Subtrees struct {
	Rules      retention.Rules
	TrimPoints *retention.TrimPoints
}

// SetRules is the command that replaces all retention rules for subtrees.
type SetRules struct {
	Known uint64 // version (Rules.Number) of the rules that the command replaces
	Rules []retention.Rule
}

func (f *FSM) setRules(_ uint64, c SetRules) error {
	next, err := f.state.subtrees.replace(c)
	if err == nil {
		f.setSubtrees(next)
	}
	return err
}

// replace returns s with the rules of c. If c repeats the most recent change, replace succeeds and changes nothing. This
// lets a client retry after a lost response.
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
	for _, f := range slices.Concat(s.TrimPoints.List(), s.TrimPoints.PerTopic().Bounds().List()) {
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
	Uptime int64  // the cluster's uptime in ns
	Points []RulePoint
}

// RulePoint is the trim point of one rule.
type RulePoint struct {
	Rule int    // index into Rules.List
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

// raise returns s with all trim points of t applied, or an error. older(age) must return the seq of the last
// message that is older than age. The manifest doesn't show whether a subtree exceeds its size limit. So for a size limit,
// raise trusts the leader. It checks only that the trim point is the start of a range.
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

// TrimPoints returns the trim points of subtrees. A trim point is raised before messages are deleted from the
// files, so the trim points account for every missing message.
func (f *FSM) TrimPoints() *retention.TrimPoints { return f.trimPoints.Load() }

// Subtrees returns the retention rules and trim points of subtrees.
func (f *FSM) Subtrees() Subtrees {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.subtrees
}

// DropFiles is the command that removes files whose messages have all expired according to the trim points. The files must
// be listed in manifest order.
type DropFiles struct{ Files []segments.Hash }

func (f *FSM) dropFiles(_ uint64, d DropFiles) error {
	e, err := d.edit(f.history.Manifest(), f.state.subtrees.TrimPoints, f.state.job.Inputs)
	if err != nil {
		return err
	}
	return f.changeFiles(e)
}

// edit returns the manifest edit that removes the files, or an error. The manifest doesn't list the topics of a file, so
// edit can't verify that all messages have expired. It trusts the leader, unless the manifest and the trim points prove the
// leader wrong. Each range must keep at least one file. The inputs of the active compaction job can't be removed, because
// that would end the job.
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
			if below := points.Reach(topic.Ancestor(f.FirstTopic, f.LastTopic)); below < f.First+f.Messages {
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
