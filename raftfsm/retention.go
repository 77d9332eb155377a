package raftfsm

import (
	"errors"
	"fmt"
	"slices"

	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/segments"
)

// This file applies retention. The leader works out what has expired, and proposes Expire for the whole stream, Trim
// for subtrees, and DropFiles to free their space. A policy can change while such a command is on its way, so the state
// machine checks each against the current one. A rule is the policy for one filter; see rules.go.
//
// To "delete" means here to remove by expiry, and is unrelated to the deletion of topics.

// Errors of commands about retention.
var (
	// ErrBadRetention is returned for a negative limit.
	ErrBadRetention = errors.New("bad retention")
	// ErrNotExpired is returned if a command would delete messages that must be kept.
	ErrNotExpired = errors.New("not expired")
	// ErrDeletedAlready is returned if the messages are already deleted.
	ErrDeletedAlready = errors.New("deleted already")
	// ErrBadDrop is returned if DropFiles names a file that isn't in the manifest or is still needed.
	ErrBadDrop = errors.New("these files can't be dropped")
)

// Retention is the retention policy for the whole stream. It deletes the oldest messages when either limit is exceeded.
// A limit of 0 means no limit.
type Retention struct {
	// Age is in ns of uptime. It means the same as retention.Rule.Age.
	Age int64 `json:"age,omitzero"`
	// Bytes limits the total file size. A range may be deleted when all newer ranges together hold at
	// least this many bytes.
	Bytes int64 `json:"bytes,omitzero"`
}

// SetRetention is the command that replaces the policy for the whole stream.
type SetRetention struct {
	ID        ChangeID `json:"id,omitzero"`
	Retention `json:"retention,omitzero"`
	// Version, if not 0, is a log index after which the policy must not have changed; see ErrPolicyChanged.
	Version uint64 `json:"version,omitzero"`
}

// setRetention ignores a command whose ID it has applied before, so that a late retry can't undo a newer change.
func (f *FSM) setRetention(index uint64, c SetRetention) error {
	return f.once(c.ID, access.Root.ID, func() error { return f.changeRetention(index, c) })
}

func (f *FSM) changeRetention(index uint64, c SetRetention) error {
	r := c.Retention
	if r.Age < 0 || r.Bytes < 0 {
		return fmt.Errorf("%w: age of %d ns, %d bytes: limits can't be negative, and 0 means none",
			ErrBadRetention, r.Age, r.Bytes)
	}
	if err := f.state.versions.checkVersion(retention.WholeStream, c.Version); err != nil {
		return err
	}

	f.notePolicies(index, retention.WholeStream)
	f.mu.Lock()
	f.state.retention = r
	f.mu.Unlock()
	return nil
}

// Oldest returns the first seq that must be kept. lastTooOld is the seq of the last message that is older
// than r.Age. The size limit deletes only whole ranges, and never the newest.
func (r Retention) Oldest(m segments.Manifest, lastTooOld uint64) uint64 {
	oldest := m.Oldest()
	if r.Age > 0 {
		oldest = max(oldest, lastTooOld+1)
	}

	var newer int64 // the bytes of this range and all later ones
	for _, x := range slices.Backward(m.Ranges()) {
		for _, f := range x.Files {
			newer += f.Bytes
		}
		if r.Bytes > 0 && newer >= r.Bytes {
			return max(oldest, x.First)
		}
	}
	return oldest
}

// Expire is the command that deletes all messages before a seq. Package node/replica/leader/expiry proposes it.
type Expire struct {
	Uptime int64 `json:"uptime,omitzero"` // the cluster's uptime in ns
	// Oldest is the first seq to keep. If it is 0, the command only advances the uptime.
	Oldest uint64 `json:"oldest,omitzero"`
}

// Files returns the files that x drops: all that end before x.Oldest. The newest range stays until another follows it,
// because it says where the files end.
func (x Expire) Files(m segments.Manifest) (hashes []segments.Hash) {
	for _, f := range m.Files {
		if f.Last >= x.Oldest || f.First == m.Files[len(m.Files)-1].First {
			break
		}
		hashes = append(hashes, f.Hash)
	}
	return hashes
}

// expire deletes the messages before x.Oldest if the current policy allows it. The policy may have changed since the
// leader proposed the command. expire also advances the uptime, so that messages expire even if nothing is published.
func (f *FSM) expire(index uint64, x Expire) error {
	f.advanceUptime(x.Uptime)
	if x.Oldest == 0 {
		return nil
	}

	r := f.state.retention
	m := f.history.Manifest()
	lastTooOld := f.Before(f.state.clock.uptime - r.Age) // the last seq that was stored before that uptime
	if keep := max(f.Oldest(), r.Oldest(m, lastTooOld)); x.Oldest > keep {
		f.refusedPoint(index, retention.WholeStream) // only tells the models of tests
		return fmt.Errorf("%w: only messages before %d can be deleted, not before %d", ErrNotExpired, keep, x.Oldest)
	}
	dropped := x.Files(m)
	if x.Oldest <= f.Oldest() && len(dropped) == 0 {
		return fmt.Errorf("%w: the oldest message is %d", ErrDeletedAlready, f.Oldest())
	}

	// A trim point hides the expired messages that remain in files or in memory.
	if expiredRemain := len(dropped) == 0 || m.Files[len(dropped)].First < x.Oldest; expiredRemain {
		f.setTrimPoints(f.state.subtrees.TrimPoints.WithOldest(x.Oldest))
	}
	if len(dropped) == 0 {
		return nil
	}
	return f.changeFiles(segments.Edit{Remove: dropped})
}

// Subtrees holds the retention rules and trim points of subtrees. A trim point is the first seq that retention keeps.
// A trim point stays in effect even if its rule is removed; see leftovers.go. Subtrees is immutable.
type Subtrees struct {
	Rules      []OwnedRule           `json:"rules,omitempty"` // sorted by filter, without duplicates
	TrimPoints *retention.TrimPoints `json:"trim_points,omitzero"`
}

// Trim is the command that raises the trim points of some rules.
type Trim struct {
	Uptime int64       `json:"uptime,omitzero"` // the cluster's uptime in ns
	Points []RulePoint `json:"points,omitempty"`
}

// RulePoint is the trim point of one rule.
type RulePoint struct {
	Rule retention.Rule `json:"rule,omitzero"` // as it was when the leader computed the point
	Seq  uint64         `json:"seq,omitzero"`  // the first message that is kept
}

// trim raises the trim points that the rules and the manifest allow. It skips the others, so that a change of one rule
// doesn't hold up the rest. It returns an error only if it skips all points. Like expire, it advances the uptime.
func (f *FSM) trim(index uint64, t Trim) (refusal error) {
	f.advanceUptime(t.Uptime)

	var raised []retention.TrimPoint
	for _, p := range t.Points {
		if refusal = f.checkPoint(p); refusal == nil {
			raised = append(raised, retention.TrimPoint{Filter: p.Rule.Filter, Seq: p.Seq})
		} else {
			f.refusedPoint(index, p.Rule.Filter)
		}
	}
	if len(raised) == 0 {
		return refusal
	}

	f.setTrimPoints(f.state.subtrees.TrimPoints.With(raised...))
	return nil
}

// checkPoint returns why a trim point can't be raised. The manifest doesn't show whether a subtree exceeds its size
// limit. So for a size limit, checkPoint trusts the leader. It checks only that the stream has reached the trim point.
func (f *FSM) checkPoint(p RulePoint) error {
	s := f.state.subtrees
	rule := p.Rule
	if err := s.checkInForce(rule); err != nil {
		return err
	}
	if now := s.TrimPoints.Of(rule.Filter); p.Seq <= now {
		return fmt.Errorf("%w: the trim point of %s is %d", ErrDeletedAlready, rule.Filter, now)
	}

	if rule.Age > 0 && p.Seq <= f.Before(f.state.clock.uptime-rule.Age)+1 {
		return nil
	}
	if rule.Bytes > 0 && p.Seq <= f.state.seq {
		return nil
	}
	return fmt.Errorf("%w: messages of %s before %d", ErrNotExpired, rule.Filter, p.Seq)
}

func (f *FSM) setTrimPoints(points *retention.TrimPoints) {
	f.setSubtrees(Subtrees{Rules: f.state.subtrees.Rules, TrimPoints: points})
}

// setSubtrees replaces the rules and the trim points, and shows the trim points to readers.
func (f *FSM) setSubtrees(s Subtrees) {
	f.mu.Lock()
	f.state.subtrees = s
	f.mu.Unlock()
	f.trimPoints.Store(s.TrimPoints)
}

// TrimPoints returns the trim points of subtrees, and that of the whole stream's age limit. A trim point is raised
// before messages are deleted from the files, so the trim points account for every message that a file lacks.
func (f *FSM) TrimPoints() *retention.TrimPoints { return f.trimPoints.Load() }

// Oldest returns the trim point of the whole stream. It takes no lock.
func (f *FSM) Oldest() uint64 {
	return max(f.oldestInFiles(), f.TrimPoints().Of(retention.WholeStream))
}

// oldestInFiles returns the seq at which the files begin.
func (f *FSM) oldestInFiles() uint64 {
	// A restore forgets topics before it replaces the manifest. In between, only f.restoredOldest tells readers that the
	// messages of these topics have expired.
	return max(f.history.Oldest(), f.restoredOldest.Load())
}

// AllTrimPoints returns the trim points of subtrees and of the whole stream. It takes no lock.
func (f *FSM) AllTrimPoints() *retention.TrimPoints { return f.TrimPoints().WithOldest(f.Oldest()) }

// Subtrees returns the retention rules and trim points of subtrees.
func (f *FSM) Subtrees() Subtrees {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.state.subtrees
}

// DropFiles is the command that removes files whose messages have all expired according to the trim points. The files
// must be listed in manifest order.
type DropFiles struct {
	Files []segments.Hash `json:"files,omitempty"`
}

func (f *FSM) dropFiles(_ uint64, d DropFiles) error {
	e, err := d.edit(f.history.Manifest(), f.state.subtrees.TrimPoints, f.state.jobs.inputs())
	if err != nil {
		return err
	}
	return f.changeFiles(e)
}

// edit returns the manifest edit that removes the files, or an error. The manifest doesn't list the topics of a file,
// so edit can't verify that all messages have expired. It trusts the leader, unless the manifest and the trim points
// prove the leader wrong. Each range must keep at least one file, so that the ranges stay contiguous. The inputs of
// the active compaction job can't be removed, because that would end the job.
func (d DropFiles) edit(
	m segments.Manifest, points *retention.TrimPoints, inputs []segments.Hash,
) (segments.Edit, error) {
	e := segments.Edit{Remove: d.Files, Trims: true} // Trims allows a range to lose messages

	rest := d.Files // those that haven't been found in the manifest yet
	for _, r := range m.Ranges() {
		before := len(rest)
		for _, f := range r.Files {
			if len(rest) == 0 || f.Hash != rest[0] {
				continue
			}
			rest = rest[1:]

			// A file with 50 messages from seq 100 on has one at 149 or later. So it needs a trim point of at least 150.
			// No topic of the file has a higher one than the highest in their common subtree, or than the newest deletion.
			below := max(points.Reach(topic.Ancestor(f.FirstTopic, f.LastTopic)), points.Deletions().Before())
			if below < f.First+f.Messages {
				return e, fmt.Errorf("%w: %s has %d messages from %d on, and the highest trim point of its topics is %d",
					ErrBadDrop, f.Name(), f.Messages, f.First, below)
			}
			if slices.Contains(inputs, f.Hash) {
				return e, fmt.Errorf("%w: the active compaction job reads %s", ErrBadDrop, f.Name())
			}
		}

		if dropsWholeRange := before-len(rest) == len(r.Files); dropsWholeRange {
			return e, fmt.Errorf("%w: the range %d to %d would have no file", ErrBadDrop, r.First, r.Last)
		}
	}

	if len(rest) > 0 || len(d.Files) == 0 {
		return e, fmt.Errorf("%w: %d of %d are not in the manifest, or out of order", ErrBadDrop, len(rest), len(d.Files))
	}
	return e, nil
}
