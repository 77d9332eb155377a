package members

import "slices"

// StartID is a random ID that a node picks each time it starts. 0 means that it isn't known.
type StartID uint64

// Directory is the membership information that a node stores in its data directory. It is used to detect copies
// of the directory. Each time a node starts, it registers a new StartID with the cluster. Suppose that a node starts
// from one copy and registers its start ID. A node that starts from another copy doesn't find that start ID in
// StartIDs, so it knows that its copy is outdated.
//
// An outdated copy must not run, because it has forgotten Raft's later votes and entries. The Incarnation, a random ID
// of the directory, can't reveal it, because copies share that ID.
type Directory struct {
	Incarnation Incarnation `json:"incarnation"`
	// StartIDs begins with the last start ID that is known to be registered, and ends with the current start ID.
	// It keeps those in between, because the cluster may have registered one without the node getting the answer.
	StartIDs []StartID `json:"runs"`
	// Registered is the index of the Raft entry that registered StartIDs[0], or 0.
	Registered uint64 `json:"registered,omitempty"`
}

// StartID returns the current start ID, or 0.
func (d Directory) StartID() StartID {
	if len(d.StartIDs) == 0 {
		return 0
	}
	return d.StartIDs[len(d.StartIDs)-1]
}

// Started returns a copy of d with id as the current start ID. Sync it to disk before another node sees id. Otherwise
// the directory could look outdated at the next start.
func (d Directory) Started(id StartID) Directory {
	d.StartIDs = append(slices.Clone(d.StartIDs), id)
	return d
}

// Register returns a copy of d with the current start ID marked as registered at the given Raft index.
// It drops the earlier start IDs, because Superseded ignores the records up to that index.
func (d Directory) Register(index uint64) Directory {
	if index > d.Registered {
		d.StartIDs = []StartID{d.StartID()}
		d.Registered = index
	}
	return d
}

// Superseded reports whether d is outdated. That is the case if m shows a later start of the node from another
// directory, such as a copy of d. Superseded ignores m unless m is newer than d's last registration, because an older
// record comes from a lagging node. m is the node's record in the member list, and m.Changed is its Raft index.
func (d Directory) Superseded(m Member) bool {
	newerRecord := m.Changed > d.Registered
	showsStart := m.StartID != 0 && !m.Removed // a removed node is refused for its removal instead
	startedHere := m.Incarnation == d.Incarnation && slices.Contains(d.StartIDs, m.StartID)
	return newerRecord && showsStart && !startedHere
}
