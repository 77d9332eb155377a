package members

import "slices"

// Run is the random ID of a start of a node. 0 means that it isn't known.
type Run uint64

// Directory is what a data directory stores about its membership. It detects copies: the cluster registers
// each start of a node, so if two copies of a directory are started, the second one finds a registered start
// that it doesn't know.
type Directory struct {
	Incarnation Incarnation `json:"incarnation"`
	// Runs begins with the last start that was registered, as far as the node knows. It ends with the current
	// start.
	Runs []Run `json:"runs"`
	// Registered is the index of the Raft entry that registered the first of Runs, or 0.
	Registered uint64 `json:"registered,omitempty"`
}

// Run returns the current start, or 0.
func (d Directory) Run() Run {
	if len(d.Runs) == 0 {
		return 0
	}
	return d.Runs[len(d.Runs)-1]
}

// Started returns the directory after another start.
func (d Directory) Started(r Run) Directory {
	d.Runs = append(slices.Clone(d.Runs), r)
	return d
}

// Register returns the directory after the Raft entry with this index has registered the current start.
func (d Directory) Register(index uint64) Directory {
	if index > d.Registered {
		d.Runs, d.Registered = []Run{d.Run()}, index
	}
	return d
}

// Superseded reports whether m shows that the cluster uses another directory for this node, or another copy
// of this one. It ignores a record older than the last registration, which comes from a lagging node.
func (d Directory) Superseded(m Member) bool {
	return m.Changed > d.Registered && m.Run != 0 && !m.Removed &&
		(m.Incarnation != d.Incarnation || !slices.Contains(d.Runs, m.Run))
}
