package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"chorale/internal/disk"
	"chorale/membership"
	"chorale/membership/voters"
	"chorale/node/consensus/raftlog"
	"chorale/raftfsm"
)

// Refusal says why a node must not run with its data directory. A restart alone doesn't help.
type Refusal struct {
	Reason Reason `json:"reason"`
	Text   string `json:"text"` // ends with what to do next
}

func (r *Refusal) Error() string { return r.Text }

// Reason classifies a Refusal. The values appear in refusal.json and in gossip.
type Reason string

// A node learns these reasons from other nodes. It saves them, because it may not be told again.
const (
	Forked  Reason = "forked"  // the leader has another history
	Removed Reason = "removed" // the node is no longer a member
	Copied  Reason = "copied"  // the directory is a clone or an old copy, or another directory has replaced it
)

// A node finds these reasons in its directory at each start, for as long as they apply.
const (
	Damaged    Reason = "damaged"
	Unfinished Reason = "unfinished" // a restore or a recovery was interrupted
	Newer      Reason = "newer"      // a newer version has written the data
)

// MustSave reports whether the next start could miss the reason.
func (r Reason) MustSave() bool { return r == Forked || r == Removed || r == Copied }

// Advice is what other nodes say about a node with this reason. Gossip has no room for Refusal.Text.
func (r Reason) Advice() string {
	switch r {
	case Forked:
		return "it has acknowledged messages that the cluster has lost: before you discard them with chorale reset, " +
			"read \"If the cluster has lost messages\" in /usr/share/doc/chorale/docs/how-to/operating.md"
	case Removed:
		return "it was removed: stop it, or run chorale reset on its data directory and restart it"
	case Copied:
		return "its data directory is a clone or out of date: start the newest copy, " +
			"or run chorale reset on this one and restart it"
	case Damaged:
		return "its data directory is damaged: if the cluster has a leader, run chorale reset on it and restart the node; " +
			"otherwise see chorale status"
	case Unfinished:
		return "chorale restore or chorale recover-quorum was interrupted: run it again"
	case Newer:
		return "its version is too old for its data: install the version that the other nodes run"
	}
	return string(r) + ": its log says what to do"
}

// Refuse returns a *Refusal with a formatted text.
func Refuse(reason Reason, format string, args ...any) error {
	return &Refusal{reason, fmt.Sprintf(format, args...)}
}

// RefusalOf converts the error with which a node has ended. It returns nil if a restart or other settings may help.
//
// That includes ErrStillNeeded: the node was removed, but the others may be unable to elect a leader without its vote.
func RefusalOf(err error) *Refusal {
	var answer string // of the cluster
	if e, ok := errors.AsType[*membership.NotMemberError](err); ok {
		answer = e.Reason
	}

	var reason Reason
	switch known, ok := errors.AsType[*Refusal](err); {
	case ok:
		reason = known.Reason
	case errors.Is(err, raftlog.ErrForked):
		reason = Forked
	case errors.Is(err, voters.ErrStillNeeded):
		return nil
	case answer == voters.ReasonRemoved, errors.As(err, new(*voters.RemovedError)):
		reason = Removed
	case answer == voters.ReasonCopy, answer == voters.ReasonOtherDirectory, answer == voters.ReasonNotMember:
		reason = Copied
	case answer == voters.ReasonFeatures, errors.Is(err, raftfsm.ErrNewer):
		reason = Newer
	case raftlog.IsDamage(err):
		reason = Damaged
	default:
		return nil
	}
	return &Refusal{reason, err.Error()}
}

// SaveRefusal keeps the node from running until a reset or a recovery.
func (d *Dir) SaveRefusal(r *Refusal) error {
	err := d.writeJSON(refusalFile, r)
	// The ballast is a file that only reserves space for moments like this.
	if disk.IsShortage(err) && d.DropBallast() {
		return d.writeJSON(refusalFile, r)
	}
	return err
}

// CheckRefusal returns the *Refusal that is saved in a data directory, or the error of reading it, or nil.
func CheckRefusal(dir string) error {
	name := filepath.Join(dir, refusalFile)
	b, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}

	r := new(Refusal)
	if err := json.Unmarshal(b, r); err != nil || r.Reason == "" {
		return Refuse(Damaged, "%s is damaged, but the node's earlier log says why it must not run; %s", name, replaceNode)
	}
	return r
}

// clearRefusal undoes SaveRefusal. That is durable after the next change of the identity.
func (d *Dir) clearRefusal() error {
	if err := d.Files.Remove(refusalFile); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
