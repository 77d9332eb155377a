package judge

import (
	"time"

	"chorale/jepsen/history"
)

// Evidence is everything that was observed in a run. It says nothing about the faults.
// chorale-chaos collects it, and Judge derives the verdicts from it alone. A part that couldn't be observed says why in
// Unchecked, which makes its verdict unknown instead of passed. Times count from the start of the run.
type Evidence struct {
	History *history.History `json:"history"`
	// Attached means that the cluster existed before the run. Such a cluster can have messages of other clients, and the
	// tool doesn't watch its processes, set its retention or back it up.
	Attached bool           `json:"attached"`
	Nodes    []Node         `json:"nodes"`
	Samples  []Sample       `json:"samples"`
	Exits    []Exit         `json:"exits"`
	Errors   []history.Note `json:"errors"` // errors that the client library returned
	// Waits is how often the run waited for the cluster to do something. Stalls lists the waits that timed out.
	Waits  int     `json:"waits"`
	Stalls []Stall `json:"stalls"`
	// Backups lists the verifications of the backup, oldest first. Restored has the contents of the last backup.
	Backups  []Backup `json:"backups"`
	Restored Restored `json:"restored"`
	Breaches []Breach `json:"breaches"`
	// Application is nil if the run had none. The history doesn't have its messages.
	Application *Application `json:"application,omitempty"`
	// Soak is nil if the scenario had none.
	Soak *Soak `json:"soak,omitempty"`
}

// Stall is a wait for the cluster that has timed out.
type Stall struct {
	history.Note
	// Excused means that the timeout says nothing about the cluster: the machine was overloaded, or the tool had trouble.
	Excused bool `json:"excused,omitempty"`
}

// Breach says that an invariant was broken in a way that the history doesn't show.
type Breach struct {
	history.Note
	Invariant string `json:"invariant"`
}

// Backup is the result of verifying the backup.
type Backup struct {
	At     time.Duration `json:"at"`
	Seq    uint64        `json:"seq"`              // of its newest message
	Damage string        `json:"damage,omitempty"` // why the verification failed
}

// Restored is what a new cluster delivers after it was created from the last backup.
type Restored struct {
	Messages  []history.Message `json:"messages"`
	Error     string            `json:"error,omitempty"`     // why the new cluster doesn't work
	Unchecked string            `json:"unchecked,omitempty"` // why the other fields are unknown
}

// Node is the state of a node after all faults have ended.
type Node struct {
	Name    string   `json:"name"`
	Members []string `json:"members"` // as the node knows them
	Files   int      `json:"files"`   // how many data files it has verified
	// describes each file that is damaged, or that the node built differently from the cluster
	Damaged []string `json:"damaged"`
	// Unchecked says why the other fields are incomplete. It is empty if they are complete.
	Unchecked string `json:"unchecked,omitempty"`
}

// Sample is the status of a node at some time.
type Sample struct {
	At      time.Duration `json:"at"`
	Node    string        `json:"node"`
	State   string        `json:"state"` // Raft state; empty if the node didn't answer
	Ready   bool          `json:"ready"`
	Term    uint64        `json:"term"`
	LastSeq uint64        `json:"lastSeq"`
}

// Exit says that the process of a node ended by itself.
type Exit struct {
	history.Note      // the node's name and the log line that says why it exited
	Allowed      bool `json:"allowed"` // a fault allowed the node to stop, and it didn't panic
}
