package groups

import (
	"fmt"
	"iter"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/internal/verify"
	"chorale/node/replica/registers"
	"chorale/raftfsm"
)

// This file has the registers of groups. Their values are JSON, and docs/reference/formats.md describes them.
//
// One register has a group's layout and members. Each slot has its own, so that commits of different slots don't
// conflict. A decoded value remembers the version of its register, which is the condition for writing it back.

func groupKey(name string) string { return registers.Groups + url.PathEscape(name) }

func slotKey(name string, number int) string {
	return registers.Slots + url.PathEscape(name) + "/" + strconv.Itoa(number)
}

// Group is what a group reads, and who works on it.
type Group struct {
	Name      string   `json:"name"`
	Filters   []string `json:"filters"` // canonical
	KeyLevels int      `json:"key_levels,omitzero"`

	// Generation counts the seeks and the changes of the layout. A lease from an earlier generation is invalid.
	Generation uint64   `json:"generation,omitzero"`
	Members    []Member `json:"members,omitempty"` // in the order in which they have joined
	// Assigned has the ID of the member that should have each slot, or "" if no member can have it.
	Assigned []string `json:"assigned"`
	// Deletions says that a member handles the events of deletions, or that the last one did.
	Deletions bool `json:"deletions,omitzero"`

	RequestedLayouts []RequestedLayout `json:"requested_layouts,omitempty"` // in the order in which they first appeared
	Next             *Layout           `json:"next,omitzero"`               // takes effect when all slots are released
	Watermarks       []Watermark       `json:"watermarks,omitempty"`
	Skips            []Skip            `json:"skips,omitempty"`
	// Missed has the erasures whose events a skip or a seek has passed. The members may still have copies.
	Missed raftfsm.Numbers `json:"missed,omitempty"`

	version uint64 // of the register
}

// Member is a client that works for a group, or stands by.
type Member struct {
	ID   string `json:"id"`
	Name string `json:"name,omitzero"`
	// Session identifies the call of the member, and Node the node that serves it. Both change if it joins again.
	Session string `json:"session"`
	Node    string `json:"node"`
	Joined  int64  `json:"joined"` // ns since 1970 UTC
	// Timeout is how long the member may hold up a slot.
	Timeout   time.Duration `json:"timeout"`
	LayoutSum string        `json:"layout,omitzero"` // the Sum of its RequestedLayout; "" if it accepts any layout
	Deletions bool          `json:"deletions,omitzero"`
	// OnlySlot, if not nil, is the slot whose handler hangs, and keeps the member from working on any other.
	OnlySlot *int `json:"only_slot,omitzero"`
}

// Slots returns the number of slots.
func (g Group) Slots() int { return len(g.Assigned) }

// Topics returns what selects the topics of a slot among those that the filters match.
func (g Group) Topics(number int) topic.Slot {
	return topic.Slot{Number: number, Count: g.Slots(), KeyLevels: g.KeyLevels}
}

// assigns reports whether the group has a slot, and the member with this ID should have it.
func (g Group) assigns(number int, id string) bool {
	return number < g.Slots() && g.Assigned[number] == id
}

// Member returns the member with this ID.
func (g Group) Member(id string) (_ Member, ok bool) {
	if i := g.indexOf(id); i >= 0 {
		return g.Members[i], true
	}
	return Member{}, false
}

func (g Group) indexOf(id string) int {
	return slices.IndexFunc(g.Members, func(m Member) bool { return m.ID == id })
}

// Owner returns the member that has a valid lease on a slot of the group.
func (g Group) Owner(s Slot) (_ Member, ok bool) {
	if !g.honors(s, s.Lease) {
		return Member{}, false
	}
	return g.Member(s.owner)
}

// honors reports whether a lease can commit. That stays true after its member has left, until the slot is leased
// again. Otherwise a member's last commit would race with its leave.
func (g Group) honors(s Slot, lease uint64) bool {
	return s.owner != "" && s.Lease == lease && s.generation == g.Generation
}

// write returns the write that stores g, unless the group has changed since it was read.
func (g Group) write() message.Write {
	return message.Write{Key: groupKey(g.Name), Value: registers.Encode(g), Expected: &g.version}
}

// checkSize returns an error unless the group's register has room for the positions of one more layout.
func (g Group) checkSize() error {
	const reserve = 12 << 10
	if len(registers.Encode(g)) > message.MaxRegisterBytes-reserve {
		return fmt.Errorf("%w: %s has too many members, filters and skips: use fewer members, or wider filters",
			ErrFull, g.Name)
	}
	return nil
}

// unchanged returns the condition that the group hasn't changed since it was read.
func (g Group) unchanged() message.Write {
	return message.Write{Key: groupKey(g.Name), Expected: &g.version, CheckOnly: true}
}

// Slot is the progress of a group in one part of its topics.
type Slot struct {
	Number int
	Lease  uint64 // the newest one; 0 before the first
	// Position has neither a cluster, an epoch nor filters; see Group.Resume.
	Position verify.Position
	Moved    int64   // when the slot last made progress or waited for its node, in ns since 1970 UTC
	Failure  Failure // zero unless the slot is blocked

	// committed is the seq of the last commit or lease. Position can be later, because Groups.Advance moves idle
	// slots. The owner isn't told of that, so its next commit is checked against committed.
	committed  uint64
	owner      string // ID of the member that has taken the lease; "" after a release
	generation uint64 // of the group, at the time of the lease
	deletion   uint64 // the seq of the last deletion before the lease; later ones can void outputs, see Commit.Sift
	version    uint64 // of the register
}

// Resume returns the position of a slot as a subscriber needs it, in its short form.
func (g Group) Resume(s Slot, cluster string) verify.Position {
	p := s.Position
	p.Cluster = cluster
	p.Filters = g.Filters
	return p.Short()
}

// moveTo commits a position. It drops the parts that would become wrong in a restored cluster, or with other filters.
func (s *Slot) moveTo(p verify.Position, now time.Time) {
	s.committed = p.Seq
	s.Moved = now.UnixNano()
	if p.Seq >= s.Failure.Seq {
		s.Failure = Failure{}
	}

	if p.Seq < s.Position.Seq {
		return
	}
	p = p.Short()
	p.Cluster = ""
	p.Epoch = 0
	p.FiltersSum = ""
	s.Position = p
}

// storedSlot is the form of a Slot in its register.
type storedSlot struct {
	Owner      string  `json:"owner,omitzero"`
	Lease      uint64  `json:"lease,omitzero"`
	Generation uint64  `json:"generation,omitzero"`
	Deletion   uint64  `json:"deletion,omitzero"`
	Position   string  `json:"position"`
	Committed  uint64  `json:"committed,omitzero"`
	Moved      int64   `json:"moved"`
	Failure    Failure `json:"failure,omitzero"`
}

// omitted stands for the cluster and the filters in a stored position, because the text form requires them.
const omitted = "-"

// write returns the write that stores s, unless the slot has changed since it was read.
func (s Slot) write(group string) message.Write {
	p := s.Position.Short()
	p.Cluster = omitted
	p.FiltersSum = omitted

	value := registers.Encode(storedSlot{
		Owner: s.owner, Lease: s.Lease, Generation: s.generation, Deletion: s.deletion, Position: p.String(),
		Committed: s.committed, Moved: s.Moved, Failure: s.Failure,
	})
	return message.Write{Key: slotKey(group, s.Number), Value: value, Expected: &s.version}
}

// memberIndex is the value of a register that lets Sweep find the members without reading all groups.
type memberIndex struct {
	Node   string `json:"node"`
	Group  string `json:"group"`
	Member string `json:"member"`
}

// State holds all groups as one node had them at one moment. It is immutable and safe for concurrent use.
type State struct {
	registers raftfsm.Registers
	decoded   decodedGroups
}

// Group returns a group, whose slices must not be changed. The error wraps ErrNotFound, or says that the register can't
// be decoded.
func (s State) Group(name string) (Group, error) {
	r, _ := s.registers.Get(groupKey(name))
	if r.Version == 0 {
		return Group{}, fmt.Errorf("%w: %s; create it with chorale groups create, or name its filters when you join",
			ErrNotFound, name)
	}
	return s.decoded.get(name, r)
}

func decodeGroup(name string, r raftfsm.Register) (Group, error) {
	g := Group{version: r.Version}
	if err := registers.Decode(r.Value, &g); err != nil {
		return Group{}, fmt.Errorf("the register of group %s can't be read: %w", name, err)
	}
	if g.Name != name || g.Slots() == 0 {
		return Group{}, fmt.Errorf("the register of group %s is invalid: %.100q", name, r.Value)
	}
	return g, nil
}

// Slot returns a slot of a group. The error says that the register is missing, or can't be decoded.
func (s State) Slot(group string, number int) (Slot, error) {
	r, _ := s.registers.Get(slotKey(group, number))
	var v storedSlot
	if err := registers.Decode(r.Value, &v); err != nil {
		return Slot{}, fmt.Errorf("the register of slot %d of group %s is invalid: %w", number, group, err)
	}
	p, err := verify.ParsePosition(v.Position)
	if err != nil {
		return Slot{}, fmt.Errorf("the register of slot %d of group %s is invalid: %w", number, group, err)
	}

	p.Cluster = ""
	p.FiltersSum = ""

	// The register is from before a restore or a lost quorum. The old cluster may have leased the slot again since.
	if r.Version < s.registers.Floor() {
		v.Owner = ""
	}
	return Slot{
		Number: number, Lease: v.Lease, Position: p, Moved: v.Moved, Failure: v.Failure,
		committed: v.Committed, owner: v.Owner, generation: v.Generation, deletion: v.Deletion, version: r.Version,
	}, nil
}

// WithSlots returns a group and all its slots. It has the errors of Group and Slot.
func (s State) WithSlots(name string) (Group, []Slot, error) {
	g, err := s.Group(name)
	slots := make([]Slot, g.Slots())
	for number := 0; number < len(slots) && err == nil; number++ {
		slots[number], err = s.Slot(name, number)
	}
	return g, slots, err
}

// Changed reports whether a result of WithSlots is outdated. It is much faster than WithSlots.
func (s State) Changed(g Group, slots []Slot) bool {
	changed := func(key string, version uint64) bool {
		r, _ := s.registers.Get(key)
		return r.Version != version
	}
	return changed(groupKey(g.Name), g.version) || slices.ContainsFunc(slots, func(slot Slot) bool {
		return changed(slotKey(g.Name, slot.Number), slot.version)
	})
}

// Names returns the sorted names of the groups for which wanted returns true.
func (s State) Names(wanted func(name string) bool) (names []string) {
	for key := range s.registers.Below(registers.Groups) {
		if name, err := url.PathUnescape(strings.TrimPrefix(key, registers.Groups)); err == nil && wanted(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// sessions ranges over the IDs and registers of the sessions of all members.
func (s State) sessions() iter.Seq2[string, raftfsm.Register] {
	return func(yield func(string, raftfsm.Register) bool) {
		for key, r := range s.registers.Below(registers.Members) {
			if !yield(strings.TrimPrefix(key, registers.Members), r) {
				return
			}
		}
	}
}
