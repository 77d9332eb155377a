package replica

import (
	"context"
	"io"

	"chorale/internal/access"
	"chorale/internal/jump"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/raftfsm/members"
)

// State reads the replicated state, as far as this node has applied it. See raftfsm.FSM for the methods. It is safe
// for concurrent use. The layers above the replica get this interface, so they can change the state only through Raft.
type State interface {
	// Cluster returns the cluster's ID. Like the settings, it is zero before the cluster is bootstrapped.
	Cluster() raftfsm.ClusterID
	Settings() raftfsm.Settings
	View() raftfsm.View
	// End returns the newest seq.
	End() uint64
	Jumps() jump.List

	// Topics returns the names of the topics.
	Topics() *topic.View
	// AllTopicStats and TopicStatsOf return the counts of all topics, or of a few.
	AllTopicStats() (stats raftfsm.Stats, end uint64)
	TopicStatsOf(v *topic.View, ids []uint32) (stats []raftfsm.TopicStats, ok bool)
	// StoredBy returns the uptime from which retention counts the age of a message.
	StoredBy(seq uint64) int64
	// LastSeqOf returns the seq of a topic's last message, and ExistsSince where it begins. Both are 0 if it has none.
	LastSeqOf(name string) uint64
	ExistsSince(name string) uint64
	// PublishedBytesOf returns the size of a topic's records, including those that have expired.
	PublishedBytesOf(name string) uint64
	// Deleted reports whether a deletion has removed a message, and can also be true if the message has expired.
	// SurelyDeleted is false if expiry may have removed it.
	Deleted(topic string, seq uint64) bool
	SurelyDeleted(topic string, seq uint64) bool

	// Producer also finds the ID of a change that was made.
	Producer(message.ProducerID) (raftfsm.Producer, bool)
	// Access returns the tokens and quotas, and a channel that is closed when they change.
	Access() (*access.Policy, <-chan struct{})
	// Usage returns how much of each quota for stored bytes is used.
	Usage() []raftfsm.Usage

	// Members returns the list of members. The caller must not change it.
	Members() members.List
	// Subtrees returns the retention rules of subtrees and their trim points.
	Subtrees() raftfsm.Subtrees
	// TrimPoints returns Subtrees().TrimPoints.
	TrimPoints() *retention.TrimPoints
	// Erasures returns the state of erasures, and a channel that is closed when it changes.
	Erasures() (raftfsm.Erasures, <-chan struct{})

	// Registers returns the current registers. AwaitRegisters waits until they have a version, or ctx ends.
	Registers() raftfsm.Registers
	AwaitRegisters(ctx context.Context, version uint64) error
	// Checkpoint returns the last checkpoint of a topic, even if its message has expired.
	Checkpoint(topic string) raftfsm.Checkpoint
}

// stateMachine is the raftfsm.FSM, and tells the rest of the replica when it was restored. After a snapshot is
// restored, the tip lacks the messages that are in files, so the replica refills it.
type stateMachine struct {
	*raftfsm.FSM
	restored func()
}

// Restore implements raft.FSM.
func (m *stateMachine) Restore(r io.ReadCloser) error {
	err := m.FSM.Restore(r)
	if err == nil {
		m.restored()
	}
	return err
}

// Usage implements State.
func (m *stateMachine) Usage() []raftfsm.Usage {
	all, _ := m.FSM.Usage()
	return all
}

// Members implements State.
func (m *stateMachine) Members() members.List {
	list, _ := m.FSM.Members()
	return list
}
