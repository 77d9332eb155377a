// Package lag measures how far consumer groups are behind, and whether retention deletes what they haven't handled.
// It needs only their positions, so it works while no member runs. node/groups/DESIGN.md explains how its work is
// bounded.
//
// On the leader, a Watch measures all groups, and advances the slots that have nothing to handle.
package lag

import (
	"cmp"
	"context"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/groups"
	"chorale/node/monitor"
	"chorale/segments"

	"google.golang.org/protobuf/types/known/durationpb"
)

// Group is what a measurement needs to know of a consumer group.
type Group struct {
	Name       string
	Filters    []string // valid and canonical
	KeyLevels  int
	Slots      []Slot
	Watermarks *api.Watermarks // what doesn't count although it is after a position; can be nil
}

// GroupOf returns the Group for a stored group.
func GroupOf(g groups.Group, slots []groups.Slot) Group {
	out := Group{Name: g.Name, Filters: g.Filters, KeyLevels: g.KeyLevels, Slots: make([]Slot, len(slots))}
	out.Watermarks = g.WatermarksAfter(slots...)
	for i, s := range slots {
		out.Slots[i] = Slot{Position: s.Position, Moved: s.Moved}
	}
	return out
}

// Slot is the progress of a group in one part of its topics.
type Slot struct {
	Position verify.Position
	Moved    int64 // when the position last changed, in ns since 1970 UTC
}

// Loss says whether unhandled messages have expired. Those that newer ones have replaced under a rule with
// KeepLast don't count.
type Loss int

// The values are ordered by their severity.
const (
	NoLoss Loss = iota
	PossibleLoss
	CertainLoss
)

// Lag describes the unhandled messages of a slot or a group. It is zero if there are none, and none have expired.
type Lag struct {
	// Messages leaves out those that have expired or were deleted.
	Messages segments.Amount
	// Age and Oldest are the age and the seq of the oldest message. If that wasn't found, Oldest is 0 and AgeEstimated is
	// true. Age is then about the age of the position, so the message can be younger.
	Age          time.Duration
	Oldest       uint64
	AgeEstimated bool
	// Stalled is how long there have been unhandled messages while the position hasn't moved.
	Stalled time.Duration

	Loss Loss
	// Expires is true if a limit by age applies to an unhandled message. It can delete one after ExpiresIn.
	Expires   bool
	ExpiresIn time.Duration
	// Soon is true if the unhandled messages have used up three quarters of a limit by age or size.
	Soon bool
	// Policy is the filter of the retention policy that Soon is about, or else ExpiresIn.
	Policy string
}

// AddReportedGaps counts each gap that blocks a slot as a loss. Measure can miss it, because a member notices a gap
// only at the topic's next message, when it may have committed a position after the expired ones.
func AddReportedGaps(lags []Lag, slots []groups.Slot) {
	for i := range lags {
		if slots[i].Failure.Gap {
			lags[i].Loss = CertainLoss
		}
	}
}

// Total returns the lag of a group: the sum of the messages, and the worst value of each other field.
func Total(slots []Lag) (sum Lag) {
	for _, l := range slots {
		if l.Messages.High > 0 && (sum.Messages.High == 0 || l.olderThan(sum)) {
			sum.Age, sum.Oldest, sum.AgeEstimated = l.Age, l.Oldest, l.AgeEstimated
		}
		sum.Messages = sum.Messages.Plus(l.Messages)
		sum.Stalled = max(sum.Stalled, l.Stalled)
		sum.Loss = max(sum.Loss, l.Loss)
		sum.addRisk(l)
	}
	return sum
}

// olderThan compares the oldest messages. Those of one batch have the same age.
func (l Lag) olderThan(other Lag) bool {
	return cmp.Or(cmp.Compare(l.Age, other.Age), cmp.Compare(other.Oldest, l.Oldest)) > 0
}

// addRisk keeps the worse values of Expires, ExpiresIn, Soon and Policy.
func (l *Lag) addRisk(other Lag) {
	earlier := other.Expires && (!l.Expires || other.ExpiresIn < l.ExpiresIn)
	becomesSoon := other.Soon && !l.Soon
	if becomesSoon || (earlier && other.Soon == l.Soon) {
		l.Policy = other.Policy
	}
	if earlier {
		l.Expires, l.ExpiresIn = true, other.ExpiresIn
	}
	l.Soon = l.Soon || other.Soon
}

// Describe returns a lag for the API.
func (l Lag) Describe() *api.Lag {
	millis := func(d time.Duration) *durationpb.Duration { return durationpb.New(d.Truncate(time.Millisecond)) }
	out := &api.Lag{
		Messages: monitor.Amount(l.Messages), Age: millis(l.Age), AgeEstimated: l.AgeEstimated,
		OldestSeq: l.Oldest, Stalled: millis(l.Stalled), Policy: l.Policy,
	}
	if l.Expires {
		out.ExpiresIn = millis(l.ExpiresIn)
	}

	switch {
	case l.Loss == CertainLoss:
		out.Loss = api.Lag_CERTAIN
	case l.Loss == PossibleLoss:
		out.Loss = api.Lag_POSSIBLE
	case l.Soon:
		out.Loss = api.Lag_SOON
	}
	return out
}

// Charge is called before work that grows with topics or messages. If it returns an error, the work isn't done.
// Otherwise done is called afterwards, with the bytes that were examined. A nil Charge allows everything.
type Charge func() (done func(examined int64), err error)

// Charger returns the Charge for reading some filters.
type Charger func(ctx context.Context, filters []string) Charge

func (a Charge) call() (done func(examined int64), err error) {
	if a == nil {
		return func(int64) {}, nil
	}
	return a()
}

// Measure returns the lag of each slot of a group. The error is that of charge or ctx. If the group is far behind, or a
// file can't be read, the result has estimates.
func (s *Survey) Measure(ctx context.Context, g Group, charge Charge) ([]Lag, error) {
	g, err := s.skipEarly(g, charge)
	if err != nil {
		return nil, err
	}

	lags := make([]Lag, len(g.Slots))
	if idle, err := s.isIdle(ctx, g); idle || err != nil {
		return lags, err
	}

	j, err := s.begin(ctx, g, charge) // without the group's lock, so that nobody waits for this caller's quota
	if err != nil {
		return nil, err
	}
	defer j.end()

	m, err := s.measurer.lock(ctx, g)
	if err != nil {
		return nil, err
	}
	defer m.unlock()

	// m has the counts of earlier measurements. Drop those that are outdated, and count the rest within the limits of j.
	m.follow(g, s.measurer.o.Source.TrimPoints, s.end)
	s.update(j, m)

	now := s.measurer.o.Now()
	for i, b := range m.slots {
		l := Lag{Messages: b.messages, Loss: b.loss}
		switch {
		case b.messages.High == 0:
		case b.found:
			l.Age, l.Oldest = time.Duration(max(now.Time-b.time, 0)), b.oldest
		default:
			l.Age, l.AgeEstimated = time.Duration(max(now.Uptime-s.measurer.o.State.StoredBy(b.oldest), 0)), true
		}
		l.Stalled = min(l.Age, time.Duration(max(now.Time-g.Slots[i].Moved, 0)))
		lags[i] = l
	}

	j.assess(m.slots, lags, now.Uptime)
	return lags, ctx.Err()
}

// skipEarly returns the group with each position moved past the messages before its start time. That matters only if
// the time was in the future when the position was stored. The error is that of charge.
func (s *Survey) skipEarly(g Group, charge Charge) (Group, error) {
	waits := func(slot Slot) bool { return slot.Position.NotBefore > slot.Moved }
	first := slices.IndexFunc(g.Slots, waits)
	if first < 0 {
		return g, nil
	}

	start, history := g.Slots[first].Position.NotBefore, s.measurer.o.Source.History
	for _, f := range history.Files() {
		if f.Stored && !f.Here && f.LastTime >= start { // a measurement doesn't read the object store
			return g, nil
		}
	}

	done, err := charge.call()
	if err != nil {
		return g, err
	}
	after, examined, err := history.SeekTime(start)
	done(examined)
	if err != nil || start <= history.Manifest().ExpiredTime { // the times are unknown, so all messages count
		return g, nil
	}

	g.Slots = slices.Clone(g.Slots)
	for i, slot := range g.Slots {
		if slot.Position.NotBefore == start {
			g.Slots[i].Position = slot.Position.At(max(slot.Position.Seq, after))
		}
	}
	return g, nil
}

// isIdle reports whether a group is known to have no lag and no loss.
func (s *Survey) isIdle(ctx context.Context, g Group) (bool, error) {
	m, err := s.measurer.lock(ctx, g)
	if err != nil {
		return false, err
	}
	defer m.unlock()
	return m.follow(g, s.measurer.o.Source.TrimPoints, s.end), nil
}

// update counts the messages that m doesn't know yet.
// A group without new messages keeps a watcher in the tip, so that the next measurement needn't look at its topics.
func (s *Survey) update(j *job, m *memory) {
	parts := make([]part, len(m.slots))
	for i, b := range m.slots {
		parts[i] = part{
			position: j.group.Slots[i].Position, after: b.through, until: noEnd, lowest: b.oldest,
			wantsOldest: b.messages.High == 0,
		}
	}
	if !slices.ContainsFunc(parts, func(p part) bool { return p.after < s.end }) {
		return
	}

	s.measurer.watch(m, j.filters) // before the count, because a watcher knows nothing about earlier messages
	end := j.count(j.filters, parts)
	quiet := true
	for i, p := range parts {
		m.slots[i].add(p, end)
		quiet = quiet && p.topics == 0
	}
	m.checked = max(m.checked, end)
	if !quiet {
		s.measurer.unwatch(m)
	}
}

// Count returns how many messages of each slot lie after its position, up to the slot's seq in until. If within isn't
// empty, they must match that filter too. The error is that of charge or ctx.
func (s *Survey) Count(
	ctx context.Context, g Group, within string, until []uint64, charge Charge,
) (sum segments.Amount, err error) {
	parts := make([]part, len(g.Slots))
	for i, slot := range g.Slots {
		parts[i] = part{position: slot.Position, after: slot.Position.Seq, until: until[i]}
	}
	if within != "" {
		g.Filters = intersect(g.Filters, within)
	}
	if len(g.Filters) == 0 || !slices.ContainsFunc(parts, func(p part) bool { return p.after < p.until }) {
		return sum, nil
	}

	j, err := s.begin(ctx, g, charge)
	if err != nil {
		return sum, err
	}
	defer j.end()

	j.count(j.filters, parts)
	for _, p := range parts {
		sum = sum.Plus(p.messages)
	}
	return sum, ctx.Err()
}

// intersect returns the filters for the topics that match both one of a list and the other filter.
func intersect(list []string, other string) (both []string) {
	for _, f := range list {
		if f = topic.Intersect(f, other); f != "" {
			both = append(both, f)
		}
	}
	return both
}

// PreviewSeek counts what a group would skip and repeat if it continued at a position, with some filters.
func (s *Survey) PreviewSeek(
	ctx context.Context, before Group, filters []string, start verify.Position, charge Charger,
) (*api.PreviewSeekResponse, error) {
	after := before
	after.Filters = filters
	after.Watermarks = nil
	after.Slots = slices.Clone(before.Slots)
	highest := verify.NewWatermarks(before.Watermarks).Highest()
	var old, next []uint64
	for i, slot := range before.Slots {
		after.Slots[i].Position = start
		old = append(old, max(slot.Position.Seq, highest))
		next = append(next, max(start.Seq, start.Latest))
	}

	skipped, err := s.Count(ctx, before, "", next, charge(ctx, before.Filters))
	if err != nil {
		return nil, err
	}
	if start.Latest > 0 { // the latest values among them are still delivered
		skipped.Low = 0
	}

	repeated, err := s.Count(ctx, after, "", old, charge(ctx, after.Filters))
	if err != nil {
		return nil, err
	}
	if highest > 0 { // only some of the messages up to there are handled
		repeated.Low = 0
	}
	return &api.PreviewSeekResponse{Skipped: monitor.Amount(skipped), Repeated: monitor.Amount(repeated)}, nil
}
