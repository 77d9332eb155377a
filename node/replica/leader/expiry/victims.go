package expiry

import (
	"context"
	"slices"

	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/segments"
)

// examples is the length of Victims.Examples.
const examples = 5

// cheapLookups is the number of names up to which a search takes well under a millisecond.
const cheapLookups = 4096

// Victims describes the topics that a raftfsm.Delete would delete, for a dry run. A deletion also removes copies of
// their messages, such as dead letters. Only Copies counts those, unless no topic itself is left.
type Victims struct {
	End             uint64 // the last seq of the stream
	Last            uint64 // the seq of their newest message
	Topics, Copies  uint64
	Messages, Bytes segments.Amount
	Examples        []string // the first names, in tree order
	// Costly means that the state machine must check many topics, which slows publishers down.
	Costly bool
}

// PreviewDeletion returns what a command would delete now. It ignores the command's AsOf. Its errors wrap
// topic.ErrFilter.
func (e *Expirer) PreviewDeletion(ctx context.Context, c raftfsm.Delete) (v Victims, err error) {
	targets, err := c.Targets()
	if err != nil {
		return Victims{}, err
	}

	stats, end := e.State.AllTopicStats()
	names, points := e.Topics.View(), e.State.AllTrimPoints()
	v.End = end
	for _, target := range targets {
		_, cheap := names.Find(target, cheapLookups)
		v.Costly = v.Costly || !cheap
	}

	for n, target := range targets {
		for t := range raftfsm.Victims(target, names, &stats, points) {
			s := stats.At(t.ID)
			v.Topics++
			v.Last = max(v.Last, t.Last)
			v.Messages.High += s.Messages
			v.Bytes.High += s.Bytes
			if t.First == points.OfID(names, t.ID) { // none of its messages has expired
				v.Messages.Low += s.Messages
				v.Bytes.Low += s.Bytes
			} else {
				v.Messages.Low++
			}

			v.addExample(t.Name)
		}
		for name := range e.State.Registers().Checkpoints(target) {
			if e.State.LastSeqOf(name) == 0 { // the checkpoint is all that retention has left of the topic
				v.Topics++
				v.Messages.Low++
				v.Messages.High++
				v.addExample(name)
			}
		}

		// The first target has the topics themselves, and the others have their copies.
		if n == 0 && v.Topics > 0 {
			for _, copies := range targets[1:] {
				for range raftfsm.Victims(copies, names, &stats, points) {
					v.Copies++
				}
			}
			break
		}
	}

	v.Costly = v.Costly || v.Topics > cheapLookups
	v.Messages.Estimate, v.Bytes.Estimate = v.Messages.High, v.Bytes.High
	if v.Messages.Low == v.Messages.High {
		return v, nil
	}

	// The stats include expired messages, so ask the indexes. If a file is missing, the upper bound must do.
	if left, err := e.count(ctx, topic.NewSelection(e.Topics, targets[0]), e.byTopic(points, 0), end+1); err == nil {
		v.Messages.Estimate = min(max(left.Messages.Estimate, v.Messages.Low), v.Messages.High)
		v.Bytes.Estimate = min(max(left.Bytes.Estimate, v.Bytes.Low), v.Bytes.High)
	}
	return v, nil
}

// addExample keeps a name if it is among the first.
func (v *Victims) addExample(name string) {
	if len(v.Examples) < examples || topic.Compare(name, v.Examples[examples-1]) < 0 {
		i, _ := slices.BinarySearchFunc(v.Examples, name, topic.Compare)
		v.Examples = slices.Insert(v.Examples, i, name)
		v.Examples = v.Examples[:min(len(v.Examples), examples)]
	}
}
