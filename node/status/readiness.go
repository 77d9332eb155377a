package status

// Readiness says whether a node is ready, and why not. The zero value is ready.
type Readiness struct {
	Reason Reason
	// Text explains the reason to an operator. It is "" if the node is ready.
	Text string
}

// NotReady returns the readiness of a node that isn't ready.
func NotReady(reason Reason, text string) Readiness { return Readiness{reason, text} }

// Ready reports whether nothing is wrong.
func (r Readiness) Ready() bool { return r.Reason == None }

// Reason is why a node isn't ready. If several apply, the node reports the first.
type Reason uint8

// A node refuses clients for each of these reasons, except for the last group.
const (
	None       Reason = iota
	Joining           // it is looking for its cluster, and must not run Raft yet
	LogFull           // its log has run out of disk space or file descriptors
	Stopping          // on request, or because of an error
	Starting          // Raft is restoring the newest snapshot
	Removed           // it is no longer a member
	NoCluster         // it has no configuration, or the cluster isn't bootstrapped
	Passive           // another process may run as this node
	NoLeader          // it knows no leader, or has lost contact
	CatchingUp        // it is applying the log, for the first time since its start
	Behind            // it lacks messages that most members had many seconds ago

	// With these reasons, the node serves the requests that it can. It still reports them, so that clients prefer other
	// nodes, and a rolling restart doesn't stop the next one yet.
	LeaderUnreached // it can't call the leader's API, and so can't forward publishes
	FilesMissing    // it can't read some messages
	Purging         // it still has bytes that were erased before it caught up
	NotCounted      // the cluster couldn't rely on it if another node were stopped
)
