package replica

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"chorale/internal/access"
	"chorale/internal/jump"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/raftfsm"
	"chorale/raftfsm/members"

	"github.com/hashicorp/raft"
)

// State reads the replicated state, as far as this node has applied it. See raftfsm.FSM for the methods. It is safe
// for concurrent use.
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
	AllTopicStats() (stats raftfsm.Pages[raftfsm.TopicStats], end uint64)
	TopicStatsOf(v *topic.View, ids []uint32) (stats []raftfsm.TopicStats, ok bool)
	// StoredBy returns the uptime from which retention counts the age of a message.
	StoredBy(seq uint64) int64
	// LastSeqOf returns the seq of a topic's last message, or 0. The message may have expired.
	LastSeqOf(name string) uint64
	Deleted(topic string, seq uint64) bool
	SurelyDeleted(topic string, seq uint64) bool
	// LastPublish returns when this node last applied a message, or the zero time. Unlike the message's timestamp, it
	// is a reading of this node's monotonic clock. So time.Since is right even if the clocks of the nodes differ.
	LastPublish() time.Time
	// Producer also finds the ID of a change that was made.
	Producer(message.ProducerID) (raftfsm.Producer, bool)
	// Policy returns the tokens and quotas, and a channel that is closed when they change.
	Policy() (*access.Policy, <-chan struct{})
	// Usage returns how much of each quota for stored bytes is used.
	Usage() []raftfsm.Usage
	// ReservedBytes and ReservedBytesOf return the size of the last messages of reserved topics.
	ReservedBytes() int64
	ReservedBytesOf(topic string) int64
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
}

// stateMachine is the raftfsm.FSM, and tells the rest of the replica what was applied.
type stateMachine struct {
	*raftfsm.FSM
	restored    func()
	lastPublish atomic.Pointer[time.Time]
}

// Apply implements raft.FSM.
func (m *stateMachine) Apply(l *raft.Log) any {
	before := m.End()
	result := m.FSM.Apply(l)
	if m.End() > before {
		m.lastPublish.Store(new(time.Now()))
	}
	return result
}

// Restore implements raft.FSM.
func (m *stateMachine) Restore(r io.ReadCloser) error {
	err := m.FSM.Restore(r)
	if err == nil {
		m.restored()
	}
	return err
}

// LastPublish implements State.
func (m *stateMachine) LastPublish() time.Time {
	if t := m.lastPublish.Load(); t != nil {
		return *t
	}
	return time.Time{}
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
