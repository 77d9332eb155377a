package lag

import (
	"slices"
	"time"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/segments"
)

// This file warns before messages expire that a group hasn't handled. It compares each slot's oldest unhandled
// message with each policy. With a limit of 8 days, the expiry is "soon" once that message is 6 days old.
//
// A job is the measurement of one group, with limits on its bytes and time. A backlog is its result for one slot.

const (
	// soon is the share of a limit by age or size from which on an expiry is near.
	soon = 0.75
	// For a rule that applies to only some of a group's topics, a job looks whether they have unhandled messages. It does
	// so for narrowRules rules, and until it has checked narrowTopics topics. Then it assumes that they have.
	narrowRules, narrowTopics = 16, 1 << 20
	// keepSizes is how long a Measurer remembers the size of a subtree in a range.
	keepSizes = time.Hour
)

// assess adds to the lags how near the limits of the retention policies are.
func (j *job) assess(slots []backlog, lags []Lag, uptime int64) {
	oldest := make([]uint64, len(slots)) // 0 for a slot without messages
	for i, b := range slots {
		if b.messages.High > 0 {
			oldest[i] = b.oldest
		}
	}
	if slices.Max(oldest) == 0 {
		return
	}

	narrowed := 0
	for _, r := range j.rules() {
		affected := oldest
		covered := !slices.ContainsFunc(j.group.Filters, func(f string) bool { return retention.Narrow(r.Filter, f) != f })
		if !covered && narrowed < narrowRules && j.checked < narrowTopics {
			narrowed++
			affected = j.oldestWithin(r.Filter, oldest)
		}

		full := j.nearlyFullBefore(r, affected)
		for i, seq := range affected {
			if seq == 0 {
				continue
			}
			risk := Lag{Policy: r.Filter, Soon: seq < full}
			if r.Age > 0 {
				age := max(uptime-j.o.State.StoredBy(seq), 0)
				risk.Expires, risk.ExpiresIn = true, time.Duration(max(r.Age-age, 0))
				risk.Soon = risk.Soon || float64(age) >= soon*float64(r.Age)
			}
			lags[i].addRisk(risk)
		}
	}
}

// rules returns the policies that limit the age or the size of some of the group's topics.
func (j *job) rules() (rules []retention.Rule) {
	if all := j.o.State.View().Retention; all.Age > 0 || all.Bytes > 0 {
		rules = append(rules, retention.Rule{Filter: retention.WholeStream, Age: all.Age, Bytes: all.Bytes})
	}
	for _, r := range j.o.State.Subtrees().Rules {
		name := retention.TrimPoint{Filter: r.Filter}.Name()
		limited := r.Age > 0 || r.Bytes > 0
		if limited && (j.filters.Match(name) || (name != r.Filter && j.filters.Reaches(name))) {
			rules = append(rules, r.Rule)
		}
	}
	return rules
}

// oldestWithin narrows the oldest messages of the slots to those that match a filter. The results are lower bounds, or
// 0 if a slot has no such message.
// They come from tally, which uses only the statistics of the topics, and reads no messages.
func (j *job) oldestWithin(filter string, oldest []uint64) []uint64 {
	parts := make([]part, len(oldest))
	for i, seq := range oldest {
		parts[i] = part{position: j.group.Slots[i].Position, after: noEnd - 1, until: noEnd}
		if seq > 0 {
			parts[i].after = seq - 1
		}
	}
	j.tally(parse(intersect(j.group.Filters, filter)), parts)

	within := make([]uint64, len(oldest))
	for i, p := range parts {
		if p.high+p.values.High > 0 {
			within[i] = min(p.first, p.firstValue)
		}
	}
	return within
}

// nearlyFullBefore returns the seq before which messages are followed by most of the bytes that a rule keeps. It
// doesn't look at older ranges than those of the given seqs, and returns 0 if it finds no such seq.
func (j *job) nearlyFullBefore(r retention.Rule, seqs []uint64) uint64 {
	oldest := uint64(noEnd)
	for _, seq := range seqs {
		if seq > 0 {
			oldest = min(oldest, seq)
		}
	}
	m := j.o.Source.History.Manifest()
	if r.Bytes == 0 || oldest > m.End() {
		return 0
	}

	m.Files = m.Files[m.Find(max(oldest, m.Oldest())):]
	room := soon * float64(r.Bytes)
	for _, x := range slices.Backward(m.Ranges()) {
		size := float64(j.size(r.Filter, x))
		if size >= room {
			return x.Last + 1 - uint64(float64(x.Last-x.First+1)*room/size)
		}
		room -= size
	}
	return 0
}

// subtreeRange is the key of Measurer.sizes.
type subtreeRange struct {
	filter      string
	first, last uint64
}

// size returns how many bytes of a range count toward the limit of a policy. The result is 0 if the job can't find that
// out. A later job then continues with this range.
func (j *job) size(filter string, x segments.Range) (n int64) {
	if filter == retention.WholeStream {
		for _, f := range x.Files {
			n += f.Bytes
		}
		return n
	}

	mt, key := j.survey.measurer, subtreeRange{filter, x.First, x.Last}
	mt.mu.Lock()
	n, known := mt.sizes[key]
	mt.mu.Unlock()
	if known || j.examined >= 2*j.limits.fileBytes || j.ctx.Err() != nil { // counting may have used up fileBytes
		return n
	}

	sel := topic.NewSelection(j.o.Source.Topics, parse([]string{filter}))
	if j.o.Source.History.Explain(sel, segments.TrimPoints{}, x.First-1, x.Last, func(p segments.Plan) error {
		n += int64(p.Bytes.Estimate)
		j.examined += int64(p.IndexBytes)
		return nil
	}) != nil {
		return 0
	}

	mt.mu.Lock()
	defer mt.mu.Unlock()
	mt.sizes[key] = n
	return n
}
