// Package holds records who has copies of messages, and decides which deletions wait for them. Package service checks
// the callers' rights, and package erasure ends the waiting. See docs/decisions/erasure.md.
package holds

import (
	"bytes"
	"cmp"
	"context"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strings"
	"unicode"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/failure"
	"chorale/node/recovery/subscription"
	"chorale/node/registers"
	"chorale/raftfsm"
)

const maxNameBytes, maxProblemBytes, maxHops = 255, 300, 16

// PerTeam limits the holds of a team, because the leader compares each with all awaited deletions. It doesn't apply to
// operators. A hold counts once more for each weightBytes of its filters, and each of these adds filterBytes.
const PerTeam, weightBytes, filterBytes = 400, 512, 32

// Kind says who has a hold.
type Kind string

// The kinds of holds. That of a group has no register: it is derived from the group's positions.
const Service, Mirror, Group Kind = "service", "mirror", "group"

// Hold is the value of a register. api.Hold explains most fields.
type Hold struct {
	Name    string   `json:"name"`
	Kind    Kind     `json:"kind"`
	Filters []string `json:"filters"` // canonical
	// Token has last set the hold.
	Token access.ID `json:"token,omitzero"`
	Team  access.ID `json:"team,omitzero"`

	Passed  uint64   `json:"passed,omitzero"`
	Keeps   bool     `json:"keeps,omitzero"`
	Erasing []uint64 `json:"erasing,omitempty"`
	Kept    uint64   `json:"kept,omitzero"`
	Problem string   `json:"problem,omitzero"`

	Since uint64 `json:"since,omitzero"`
	// Opening means that Since isn't final; see Store.Set.
	Opening bool   `json:"opening,omitzero"`
	Lapsed  uint64 `json:"lapsed,omitzero"`
	// The leader notes erasures here before it forgets their filters. Concerned has those whose Copiers have the
	// holder. Missed has those that have stopped waiting for the holder, which hadn't applied them.
	Concerned raftfsm.Numbers `json:"concerned,omitempty"`
	Missed    raftfsm.Numbers `json:"missed,omitempty"`

	version uint64 // of the register
}

// prefixOf returns what the keys of all holds with a name begin with. Hexadecimal keeps the order of the names.
func prefixOf(name string) string { return registers.Holds + hex.EncodeToString([]byte(name)) + "/" }

// key includes the team of a mirror. A mirror has no rights on its name in the source, so any team could take it.
func (h Hold) key() string {
	if h.Kind == Mirror {
		return fmt.Sprintf("%s%s/%d", prefixOf(h.Name), h.Kind, h.Team)
	}
	return prefixOf(h.Name) + string(h.Kind)
}

// Write returns the write that stores h, unless the hold has changed since it was read.
func (h Hold) Write() message.Write {
	return message.Write{Key: h.key(), Value: registers.Encode(h), Expected: &h.version}
}

func (h Hold) removal() message.Write { return message.Write{Key: h.key(), Expected: &h.version} }

// OfService reports whether the holder is a service.
func (h Hold) OfService() bool { return h.Kind == Service }

// after returns the seq after which deletions await the holder. It had read nothing before its creation.
func (h Hold) after() uint64 { return cmp.Or(h.Passed, h.Since) }

// covers reports whether each of the filters lies within one of the hold's.
func (h Hold) covers(filters []string) bool {
	return !slices.ContainsFunc(filters, func(f string) bool {
		_, same := slices.BinarySearch(h.Filters, f)
		return !same && !slices.ContainsFunc(h.Filters, func(own string) bool { return topic.Covers(own, f) })
	})
}

// Revoked reports whether the hold's token is revoked. No deletion waits for such a hold.
func (h Hold) Revoked(p *access.Policy) bool { return p.ByID(h.Token) == nil }

// Current returns h as the registers have it now. The result is false if it was deleted, or can't be decoded.
func (h Hold) Current(all raftfsm.Registers) (Hold, bool) {
	r, _ := all.Get(h.key())
	if r.Version == h.version {
		return h, r.Version != 0
	}
	now := Hold{version: r.Version}
	err := registers.Decode(r.Value, &now)
	return now, err == nil
}

// Named returns the holds with a name. The error says that one can't be decoded.
func Named(all raftfsm.Registers, name string) ([]Hold, error) { return below(all, prefixOf(name)) }

func below(all raftfsm.Registers, prefix string) (list []Hold, _ error) {
	for _, r := range all.Below(prefix) {
		h := Hold{version: r.Version}
		if err := registers.Decode(r.Value, &h); err != nil {
			return nil, fmt.Errorf("the register of a hold can't be read: %w", err)
		}
		list = append(list, h)
	}
	return list, nil
}

// CheckName returns an error that wraps failure.ErrInvalid unless a hold can have this name.
func CheckName(name string) error {
	if len(name) > maxNameBytes || topic.Validate(name) != nil {
		return fmt.Errorf("%w: a hold's name has the form of a topic, such as shop/billing, and at most %d bytes",
			failure.ErrInvalid, maxNameBytes)
	}
	return nil
}

// check applies the rules for the fields that a caller chooses.
func (h Hold) check() error {
	var problem string
	switch {
	case h.Kind != Service && h.Kind != Mirror:
		problem = "a hold belongs to a service or a mirror"
	case len(h.Filters) == 0:
		problem = "a hold needs at least one filter"
	case h.Kind != Mirror && (h.Keeps || len(h.Erasing) > 0):
		problem = "only a mirror can keep all copies, or erase them in a target"
	case len(h.Erasing) > maxHops:
		problem = fmt.Sprintf("a hold can have at most %d seqs of unfinished erasures", maxHops)
	case len(h.Problem) > maxProblemBytes || strings.ContainsFunc(h.Problem, unicode.IsControl):
		problem = fmt.Sprintf("a hold's problem can have at most %d bytes, and no control characters", maxProblemBytes)
	default:
		return CheckName(h.Name)
	}
	return fmt.Errorf("%w: %s", failure.ErrInvalid, problem)
}

// Store changes holds for one caller.
type Store struct {
	Table  registers.Table
	Write  registers.Write
	Policy func() *access.Policy
	// End returns the end of the stream, which includes all that was acknowledged before the call.
	End func(context.Context) (uint64, error)
	// Allowed returns an error unless the caller has the rights for the name and the filters of a hold.
	Allowed func(Hold) error
}

// Set creates or changes a hold, and returns it as it is stored.
//
// A new hold takes two writes. Until the leader has seen the first, it releases deletions without regard to the hold.
// So only an end of the stream from after that write can be its Since.
func (s Store) Set(ctx context.Context, wanted Hold) (h Hold, err error) {
	if err := cmp.Or(wanted.check(), s.Allowed(wanted)); err != nil {
		return Hold{}, err
	}
	for {
		_, err = s.Table.Update(ctx, s.Write, func(all raftfsm.Registers) (c registers.Change, err error) {
			h, c.Writes, err = s.change(ctx, all, wanted)
			return c, err
		})
		if err != nil || !h.Opening {
			return h, err
		}
	}
}

// change returns the next value of a hold, and the writes that store it.
func (s Store) change(ctx context.Context, all raftfsm.Registers, wanted Hold) (Hold, []message.Write, error) {
	old, err := s.Find(all, wanted)
	if err == nil && (old.version == 0 || wanted.weight() > old.weight()) {
		err = s.checkRoom(all, wanted)
	}
	if err != nil {
		return Hold{}, nil, err
	}
	end, err := s.End(ctx)
	if err != nil {
		return Hold{}, nil, err
	}
	if wanted.Passed > end {
		return Hold{}, nil, fmt.Errorf("%w: a hold can't have passed seq %d: the stream ends at %d",
			failure.ErrInvalid, wanted.Passed, end)
	}
	h := wanted
	h.Passed, h.Kept = max(old.Passed, wanted.Passed), max(old.Kept, wanted.Kept)
	h.Since, h.Lapsed, h.Concerned, h.Missed = old.Since, old.Lapsed, old.Concerned, old.Missed
	h.Opening = old.version == 0 || h.OfService() && !old.covers(h.Filters) // a mirror reads no held messages
	if h.Opening || old.Opening {
		h.Since = end
	}
	if old.Revoked(s.Policy()) {
		h.Lapsed = end
	}
	if old.version != 0 && old.key() != h.key() {
		h.version = 0
		return h, []message.Write{h.Write(), old.removal()}, nil
	}
	h.version = old.version
	if bytes.Equal(registers.Encode(h), registers.Encode(old)) {
		return h, nil, nil
	}
	return h, []message.Write{h.Write()}, nil
}

// weight returns how much of PerTeam a hold uses.
func (h Hold) weight() int {
	return 1 + (len(strings.Join(h.Filters, ""))+len(h.Filters)*filterBytes)/weightBytes
}

// checkRoom returns an error that wraps registers.ErrFull if a hold doesn't fit into the share of its team.
func (s Store) checkRoom(all raftfsm.Registers, wanted Hold) error {
	if t := s.Policy().ByID(wanted.Team); t != nil && t.Operator() {
		return nil
	}
	list, err := All(all)
	used := wanted.weight()
	for _, h := range list {
		if h.Team == wanted.Team && h.key() != wanted.key() {
			used += h.weight()
		}
	}
	if used > PerTeam {
		return fmt.Errorf("%w: your team can have %d holds, or fewer with many filters: "+
			"delete unused ones with chorale holds delete", registers.ErrFull, PerTeam)
	}
	return err
}

// Find returns the hold that Set would change for the name, kind and team of "wanted", or the zero value. If a mirror
// has none, it continues one whose token is revoked.
func (s Store) Find(all raftfsm.Registers, wanted Hold) (found Hold, _ error) {
	list, err := Named(all, wanted.Name)
	for _, h := range list {
		if h.key() == wanted.key() {
			return h, s.Allowed(h)
		}
		if h.Kind == wanted.Kind && h.Revoked(s.Policy()) && s.Allowed(h) == nil {
			found = h
		}
	}
	return found, err
}

// Delete deletes the holds with a name for which chosen returns true, and reports whether there were any.
func (s Store) Delete(ctx context.Context, name string, chosen func(Hold) bool) (bool, error) {
	o, err := s.Table.Update(ctx, s.Write, func(all raftfsm.Registers) (c registers.Change, _ error) {
		list, err := Named(all, name)
		for _, h := range list {
			if chosen(h) {
				c.Writes = append(c.Writes, h.removal())
			}
		}
		return c, err
	})
	return o.Kind == raftfsm.Stored, err
}

// All returns the holds of all services and mirrors, sorted by name. The error says that one can't be decoded.
func All(all raftfsm.Registers) ([]Hold, error) { return below(all, registers.Holds) }

// Describe returns a hold for the API. It leaves out the filters that don't concern a token.
func (h Hold) Describe(p *access.Policy, to *access.Token) *api.Hold {
	foreign := func(filter string) bool { return !to.Concerns(filter) }
	return &api.Hold{
		Name: h.Name, Kind: api.Hold_Kind(api.Hold_Kind_value[strings.ToUpper(string(h.Kind))]),
		Filters: slices.DeleteFunc(slices.Clone(h.Filters), foreign), PassedSeq: h.Passed, Keeps: h.Keeps,
		ErasingSeqs: h.Erasing, KeptSeq: h.Kept, Problem: h.Problem, SinceSeq: h.Since, LapsedSeq: h.Lapsed,
		Revoked: h.Revoked(p),
	}
}

// KindOf converts the kind of the API.
func KindOf(k api.Hold_Kind) Kind { return Kind(strings.ToLower(k.String())) }

// Grant returns what a subscription may read with a hold, if it needs the messages after a seq.
func (s Store) Grant(h Hold, after uint64) (_ *subscription.Hold, err error) {
	out := &subscription.Hold{Needs: after, Exact: func() uint64 {
		now, exists := h.Current(s.Table.Registers())
		if !exists || now.Revoked(s.Policy()) {
			return math.MaxUint64
		}
		h = now // so that it is decoded only once
		return max(h.Since, h.Passed, h.Lapsed)
	}}
	if h.OfService() {
		out.Sees.After = max(after, h.Since, h.Passed)
		out.Sees.Filters, err = topic.ParseFilters(h.Filters...)
	}
	return out, err
}
