package holds

import (
	"math"
	"slices"
	"time"

	"chorale/internal/access"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/node/groups"
	"chorale/raftfsm"
)

// Deletion is an awaited deletion, with the holders that it concerns.
type Deletion struct {
	*retention.Notice // the first of its notices
	// Awaits has the holders that haven't passed it, and Needs those of them that need its messages for a restart.
	Awaits, Needs []*Holder
	// Copiers may have its messages even after they have passed it: mirrors, and services that may have skipped it.
	// So may a holder that isn't awaited because it is Void.
	Copiers []*Holder
}

// AwaitedServices counts the services in d.Awaits.
func (d Deletion) AwaitedServices() (n int) {
	for _, h := range d.Awaits {
		if h.OfService() {
			n++
		}
	}
	return n
}

// Holder is a hold in a Survey.
type Holder struct {
	Hold
	// Void means that its token is revoked.
	Void bool
	// Deletions counts those that await it, and Held those whose messages it needs.
	Deletions, Held int
	// Oldest is the time of the oldest of these deletions, in ns since 1970 UTC, or 0.
	Oldest int64
}

// Survey says which deletions wait for whom at one moment.
type Survey struct {
	Deletions []Deletion // sorted by Seq
	Holders   []*Holder

	steps   int                   // see Cost
	notices [][]*retention.Notice // of each deletion
}

// Cost estimates the processor time that the survey has taken.
func (s *Survey) Cost() time.Duration { return time.Duration(s.steps) * 50 * time.Nanosecond }

const (
	// decodeSteps is the work for a register.
	decodeSteps = 50
	// A deletion that awaits enoughHolders isn't compared with further groups, of which there can be very many.
	enoughHolders = 250
	// The groups of a team aren't compared further when they have taken groupSteps. That doesn't apply to operators.
	groupSteps = 40_000_000
)

// State is what a survey reads; see raftfsm.FSM.
type State interface {
	TrimPoints() *retention.TrimPoints
	Registers() raftfsm.Registers
	Policy() (*access.Policy, <-chan struct{})
}

// TakeSurvey compares the awaited deletions with all holds and groups. The error says that a register can't be decoded.
func TakeSurvey(state State) (*Survey, error) {
	s := &Survey{}
	record := state.TrimPoints().Deletions() // before the registers; see Store.Set
	for _, n := range record.Since(0) {
		if last := len(s.Deletions) - 1; n.Awaited && (last < 0 || s.Deletions[last].Seq != n.Seq) {
			s.Deletions = append(s.Deletions, Deletion{Notice: n})
			s.notices = append(s.notices, record.At(n.Seq))
		}
	}
	policy, _ := state.Policy()
	all, err := All(state.Registers())
	if err != nil {
		return nil, err
	}
	services := map[string]bool{}
	for _, h := range all {
		services[h.Name] = services[h.Name] || h.OfService()
		holder := s.add(h)
		holder.Void = h.Revoked(policy)
		s.compare(holder, nil, math.MaxInt)
	}
	return s, s.addGroups(groups.StateOf(state.Registers()), policy, services)
}

func (s *Survey) add(h Hold) *Holder {
	s.steps += decodeSteps + len(h.Filters)
	s.Holders = append(s.Holders, &Holder{Hold: h})
	return s.Holders[len(s.Holders)-1]
}

// part is a share of a holder's topics with its own position.
type part struct {
	topics topic.Slot
	passed uint64
}

// addGroups adds the groups whose members handle deletions, or have missed an erasure.
func (s *Survey) addGroups(state groups.State, policy *access.Policy, except map[string]bool) error {
	spent := map[access.ID]int{}
	for _, name := range state.Names(func(name string) bool { return !except[name] }) {
		s.steps += decodeSteps
		if g, err := state.Group(name); err == nil && (!g.Deletions || len(s.Deletions) == 0) {
			if len(g.Missed) > 0 {
				s.add(Hold{Name: name, Kind: Group, Filters: g.Filters, Missed: g.Missed})
			}
			continue
		}
		g, slots, err := state.WithSlots(name)
		if err != nil {
			return err
		}
		h := Hold{Name: name, Kind: Group, Filters: g.Filters, Passed: slots[0].Position.Seq, Missed: g.Missed}
		var parts []part
		for _, slot := range slots {
			h.Passed = min(h.Passed, slot.Position.Seq)
			parts = append(parts, part{g.Topics(slot.Number), slot.Position.Seq})
		}
		s.steps += len(slots) * decodeSteps
		team, before := state.Team(name), s.steps
		s.compare(s.add(h), parts, before+groupSteps-spent[team])
		if t := policy.ByID(team); t == nil || !t.Operator() {
			spent[team] += s.steps - before
		}
	}
	return nil
}

// compare adds a holder to the deletions that concern it. Those are exactly the ones whose events it gets. It
// stops when s.steps reaches maxSteps.
func (s *Survey) compare(h *Holder, parts []part, maxSteps int) {
	filters, err := topic.ParseFilters(h.Filters...)
	if err != nil { // they were checked before they were stored
		return
	}
	passed := h.after()
	audience := retention.Audience{Filters: filters}
	for i := 0; i < len(s.Deletions) && s.steps < maxSteps; i++ {
		d := &s.Deletions[i]
		copier := h.Kind == Mirror && d.Seq > min(passed, h.Since) || h.OfService() && d.Seq <= h.Kept ||
			h.Void && d.Seq > passed
		if d.Seq <= passed && !copier || h.Kind == Group && len(d.Awaits) >= enoughHolders {
			continue
		}
		last, concerned := s.concerns(i, &audience)
		if concerned && copier {
			d.Copiers = append(d.Copiers, h)
		}
		if !concerned || d.Seq <= passed || h.Keeps || h.Void || parts != nil && !s.awaitsPart(i, filters, parts) {
			continue
		}
		d.Awaits = append(d.Awaits, h)
		if h.Deletions == 0 {
			h.Oldest = d.Time
		}
		h.Deletions++
		if h.OfService() && d.Held && d.Seq > h.Since && last > h.Passed {
			d.Needs = append(d.Needs, h)
			h.Held++
		}
	}
}

// concerns reports whether a reader gets an event of deletion i, and returns the last seq that it may have lost.
func (s *Survey) concerns(i int, reader *retention.Audience) (last uint64, concerned bool) {
	before := reader.Steps
	for _, n := range s.notices[i] {
		if len(reader.Deleted(n)) > 0 {
			last, concerned = max(last, n.Last), true
		}
	}
	s.steps += 1 + int(reader.Steps-before)
	return last, concerned
}

func (s *Survey) awaitsPart(i int, filters *topic.Filters, parts []part) bool {
	return slices.ContainsFunc(parts, func(p part) bool {
		if p.passed >= s.Deletions[i].Seq {
			return false
		}
		_, concerned := s.concerns(i, &retention.Audience{Filters: filters.InSlot(p.topics)})
		return concerned
	})
}
