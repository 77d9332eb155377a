// Package members is the replicated list of a cluster's nodes: which data directory each ID belongs to,
// whether the node should vote, and which nodes were removed.
//
// The list says what operators want. Package membership/voters changes Raft's configuration until it matches
// the list.
//
// The problem: Raft knows a node only by its ID, and relies on it to remember its votes and entries. A node with a new
// disk, or with an old copy of its disk, has the same ID but has forgotten them.
//
// The rule: an ID belongs to one data directory (Incarnation), and to the copy of it that registered the latest start
// (StartID). Another directory gets the ID only if it is empty, and the member was removed first.
//
// For example, n1 has registered start ID 5, and its disk is copied. n1 restarts, and registers start ID 8 after 5. The
// copy knows only start ID 5, so it is refused.
//
// The initial members, which have bootstrapped the cluster, begin in Raft's configuration without a record. They get
// one with their first Join. If a Remove or a SetVoter comes earlier, it creates a record whose directory is unknown.
package members

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// Errors that List.Apply returns.
var (
	// ErrRemoved is returned for a node that was removed.
	ErrRemoved = errors.New("the node was removed from the cluster")
	// ErrOtherDirectory is returned if a node joins with a member's ID but with a different data directory. Either
	// the node's disk was replaced, or two nodes have the same ID.
	ErrOtherDirectory = errors.New("the id belongs to a member with another data directory")
	// ErrOtherCopy is returned if a node joins with an outdated copy of a member's data directory. Once the node has been
	// started from one copy of the directory, all other copies are outdated.
	ErrOtherCopy = errors.New("another copy of the data directory is the member")
	// ErrBad is returned for an invalid change.
	ErrBad = errors.New("invalid membership change")
	// ErrFull is returned if there would be more than MaxLive members.
	ErrFull = errors.New("the cluster is full")
)

const (
	// MaxLive is the maximum number of members. MaxRecords is the maximum length of the list, including removed
	// members. If the list gets longer, the member that was removed first is forgotten.
	MaxLive    = 256
	MaxRecords = 1024
	// MaxIDBytes is the maximum length of a node ID.
	MaxIDBytes = 63
)

// ValidID reports whether an ID has 1 to 63 letters, digits, dots, dashes and underscores, and starts with
// a letter or digit.
func ValidID(id string) bool {
	for i, c := range []byte(id) {
		alnum := (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9')
		punctuation := c == '.' || c == '-' || c == '_'
		if !alnum && (i == 0 || !punctuation) {
			return false
		}
	}
	return id != "" && len(id) <= MaxIDBytes
}

// Incarnation is the random ID of a data directory. 0 means that it isn't known.
type Incarnation uint64

// Member is the list's record for one node ID.
type Member struct {
	ID string `json:"id,omitzero"`
	// Incarnation identifies the node's data directory. For an initial member, it is 0 until the member contacts the
	// leader.
	Incarnation Incarnation `json:"incarnation,omitzero"`
	// Each time the node starts, it picks a random ID and registers it with the cluster. StartID is the latest registered
	// ID. It is 0 if none is registered.
	StartID StartID `json:"run,omitzero"`
	// Voter: the node should vote once it has caught up.
	Voter bool `json:"voter,omitzero"`
	// Removed: the node can't come back with this data directory.
	Removed bool `json:"removed,omitzero"`
	// Changed is the index of the Raft entry that last changed the record.
	Changed uint64 `json:"changed,omitzero"`
}

// List holds all records, sorted by ID. It is immutable.
type List []Member

// Find returns the record of an ID.
func (l List) Find(id string) (Member, bool) {
	i, ok := l.search(id)
	if !ok {
		return Member{ID: id}, false
	}
	return l[i], true
}

func (l List) search(id string) (int, bool) {
	return slices.BinarySearchFunc(l, id, func(m Member, id string) int { return cmp.Compare(m.ID, id) })
}

// Op is the kind of a Change. The log stores its name.
type Op uint8

// The changes.
const (
	// Join: a node asks to become a member, or a member registers its start.
	Join Op = iota + 1
	// Remove: a node is no longer a member.
	Remove
	// SetVoter: a member should vote, or should not vote.
	SetVoter
)

// MarshalText returns the name in the log.
func (o Op) MarshalText() ([]byte, error) { return []byte(o.String()), nil }

// UnmarshalText refuses an unknown name, so that a node stops at a change that only a newer version can apply.
func (o *Op) UnmarshalText(text []byte) error {
	i := slices.Index(opNames[:], string(text))
	if i < int(Join) {
		return fmt.Errorf("unknown change of members %q", text)
	}
	*o = Op(i)
	return nil
}

// opNames are stored in the log, so they must not change.
var opNames = [...]string{Join: "join", Remove: "remove", SetVoter: "set-voter"}

// String returns the name used in error messages.
func (o Op) String() string {
	if o >= Join && int(o) < len(opNames) {
		return opNames[o]
	}
	return fmt.Sprintf("operation %d", uint8(o))
}

// Change is a command that changes the list.
type Change struct {
	Op Op     `json:"op,omitzero"`
	ID string `json:"id,omitzero"`
	// Incarnation is only set for Join.
	Incarnation Incarnation `json:"incarnation,omitzero"`
	// StartID is the random ID that the node picked at its latest start. The field After holds the ID that the node
	// registered at an earlier start. Both fields are only set for Join. If the cluster has a registered start ID for this
	// member, that start ID must equal StartID or After. Otherwise the Join is refused.
	// So only one of two copies can follow a start ID, and a repeated Join does no harm.
	StartID StartID `json:"run,omitzero"`
	After   StartID `json:"after,omitzero"`
	// Voter is for SetVoter, and for the Join of a new member. A member that joins again keeps its role.
	Voter bool `json:"voter,omitzero"`
	// HasData is only set for Join. It is true if the data directory already holds data of the cluster.
	HasData bool `json:"has_data,omitzero"`
}

func (c Change) check() error {
	joins := c.Op == Join
	unknownOp := c.Op < Join || c.Op > SetVoter
	hasJoinFields := c.StartID != 0 || c.After != 0 || c.HasData
	if unknownOp || !ValidID(c.ID) || joins != (c.Incarnation != 0) || (!joins && hasJoinFields) {
		return fmt.Errorf("%w: %v of %q", ErrBad, c.Op, c.ID)
	}
	return nil
}

// Apply returns the list with c applied. index is the Raft index of c. After an error, the list is unchanged.
func (l List) Apply(index uint64, c Change) (List, error) {
	if err := c.check(); err != nil {
		return l, err
	}

	m, known := l.Find(c.ID)
	next, err := m.apply(known, c)
	unchanged := known && next == m
	if err != nil || unchanged {
		return l, err
	}

	next.Changed = index
	return l.put(next)
}

func (m Member) apply(known bool, c Change) (Member, error) {
	if c.Op == Join {
		return m.join(known, c)
	}
	if m.Removed {
		return m, fmt.Errorf("%w: %s", ErrRemoved, m.ID)
	}

	if c.Op == Remove {
		m.Removed = true
		m.Voter = false
	} else {
		m.Voter = c.Voter
	}
	return m, nil
}

// join decides whether a node may use the ID. This depends on the ID's record and on the node's data directory:
//
//	record                     directory empty       directory with data
//	none                       becomes a member      becomes a member (an initial member)
//	removed, this directory    refused               refused
//	removed, another directory becomes a member      refused
//	member, this directory     stays a member        stays a member; refused if it is an outdated copy
//	member, directory unknown  refused               stays a member with this directory
//	member, another directory  refused               refused
//
// A node with an empty directory can't use a member's ID. The node may be a member that has lost its disk, including
// the record of its votes. If it were let in, it could vote twice in one term.
//
// A removed ID can return only with an empty directory. The record names at most the last directory, so one with data
// may be from any removed node that had this ID.
//
// Without a record, join trusts the leader, which also sees Raft's configuration (Voters.Join). If an empty node has
// the ID of an initial member, the leader removes that member first. It refuses a node with data that isn't in the
// configuration, so a removed node stays out even after its record was forgotten.
func (m Member) join(known bool, c Change) (Member, error) {
	fresh := Member{ID: c.ID, Incarnation: c.Incarnation, StartID: c.StartID, Voter: c.Voter}
	sameDirectory := m.Incarnation == c.Incarnation
	outdatedCopy := m.StartID != 0 && m.StartID != c.StartID && m.StartID != c.After

	switch {
	case !known:
		return fresh, nil
	case m.Removed && (c.HasData || sameDirectory):
		return m, fmt.Errorf("%w: %s", ErrRemoved, m.ID)
	case m.Removed:
		return fresh, nil
	case sameDirectory && outdatedCopy:
		return m, fmt.Errorf("%w: %s", ErrOtherCopy, m.ID)
	case sameDirectory:
		m.StartID = c.StartID
		return m, nil
	case m.Incarnation == 0 && c.HasData:
		m.Incarnation, m.StartID = c.Incarnation, c.StartID
		return m, nil
	}
	return m, fmt.Errorf("%w: %s", ErrOtherDirectory, m.ID)
}

// put returns the list with a new or changed record.
func (l List) put(m Member) (List, error) {
	live := 0
	for _, other := range l {
		if other.ID != m.ID && !other.Removed {
			live++
		}
	}
	if !m.Removed && live >= MaxLive {
		return l, fmt.Errorf("%w: it has %d members, which is the maximum", ErrFull, live)
	}

	out := slices.Clone(l)
	i, known := out.search(m.ID)
	if known {
		out[i] = m
		return out, nil
	}

	out = slices.Insert(out, i, m)
	if len(out) > MaxRecords {
		out = out.forget()
	}
	return out, nil
}

// Alone returns the list for a cluster that has lost all nodes except id. That node becomes a voter with the given data
// directory. Alone marks all other members as removed. This includes nodes that have no record but are in Raft's
// configuration (the argument "configured"). Alone returns an error if the node was removed, or if its ID belongs to
// another data directory.
//
// Quorum recovery uses it for the survivor.
func (l List) Alone(index uint64, id string, directory Incarnation, configured []string) (List, error) {
	others := slices.Clone(configured)
	for _, m := range l {
		if !m.Removed {
			others = append(others, m.ID)
		}
	}

	var steps []Change
	slices.Sort(others)
	for _, other := range slices.Compact(others) {
		if m, _ := l.Find(other); other != id && !m.Removed {
			steps = append(steps, Change{Op: Remove, ID: other})
		}
	}

	// The Join checks the directory, but accepts any copy of it: it follows the registered start ID, and clears it. It
	// doesn't change the role of a member, so a non-voter also needs the SetVoter.
	survivor, _ := l.Find(id)
	steps = append(steps, Change{
		Op: Join, ID: id, Incarnation: directory, After: survivor.StartID, Voter: true, HasData: true,
	}, Change{Op: SetVoter, ID: id, Voter: true})

	for _, c := range steps {
		var err error
		if l, err = l.Apply(index, c); err != nil {
			return nil, err
		}
	}
	return l, nil
}

// forget drops the record of the member that was removed first. Since MaxLive < MaxRecords, a full list always
// contains a removed member.
func (l List) forget() List {
	oldest := -1
	for i, m := range l {
		if m.Removed && (oldest < 0 || m.Changed < l[oldest].Changed) {
			oldest = i
		}
	}
	return slices.Delete(l, oldest, oldest+1)
}
