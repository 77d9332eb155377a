package sim

import (
	"math"
	"slices"
	"strings"

	"chorale/compactor"
	"chorale/jepsen/history"
	"chorale/jepsen/sim/ledger"
	"chorale/segments"
)

// A run without findings proves little if its faults never reached the risky code. So the simulation records which
// notable situations (events) have occurred. The lookAt functions only record events, and never report a finding.

// Each of these events must occur at least once in 100 simulation runs. A missing event means that
// the faults are too weak.
var events = []string{
	"a snapshot was sent", "a data file was fetched", "segments became stores", "a tip was filled from the history",
	"a retry was a duplicate", "a condition failed", "a number was missing", "an outcome stayed unknown",
	"a batch was refused", "a filter had matched",
	"a reader left the tip", "a reader passed 1000 messages", "a reader resumed among outdated latest values",
	"a latest value was in a merged file", "a latest value was read under retention",
	"a reader failed over among latest values", "a node served latest values after a restart",
	"a recovery moved, and came to its end", "a recovery moved, and passed a gap",
	"a recovery moved, and was told of a deletion",
	"a topic kept only its last messages", "a read was stale", "a node served a reader after a restart without a leader",
	"a node ended by itself", "a file was damaged", "an entry was damaged on its way", "a removed node refused a reader",
	"all machines were down at once", "a machine had another compressor",
	"a machine was replaced", "nodes exchanged their addresses", "a copied data directory was refused",
	"the leader of two voters left", "a machine was upgraded", "messages expired", "messages of a subtree expired",
	"a reader was told of deleted messages", "a reader stopped at a gap", "a merge left out deleted messages",
	"an initial member restarted before it had data", "a node restarted while it was joining",
	"a node learned of its removal by asking", "a member that had lost its disk was taken back",
	"sorted runs were merged", "a sorted run was finished", "retention reached merged runs",
	"a compaction job was canceled",
	"a file without remaining messages was deleted", "a range was rewritten in place",
	"a forgotten topic was used again", "a reader was told of forgotten topics",
	"a deleted topic was used again", "a reader was told of a deletion", "an erasure was done during faults",
	"a node crashed while an erasure waited for its files", "a node crashed while files were rewritten for an erasure",
	"a node crashed during a purge", "a node that had missed an erasure became ready", "an object was erased",
	"a program continued after a crash", "an instance of a producer was fenced", "a reused number was refused",
	"an outcome was forgotten", "a client published during a survey", "the leader changed during a survey",
	"a node read files that only the object store had", "a request to the object store failed",
	"an orphan was deleted from the object store",
	"a backup was restored from the object store", "a copy of the cluster was fenced",
	"a tenant was denied a rule", "a tenant was denied a neighbour's topics", "retention freed the quota of a tenant",
	"a tenant reached its quota", "a full quota was counted again",
	"a publisher lost its token", "a reader lost its token",
	"the clock of a leader became wrong", "timestamps went backwards",
	"a read waited for its end in the future",
	"a member took over a slot", "a slot was leased while a member was paused", "a seek ended the leases of a group",
	"a commit was fenced", "a commit was a duplicate",
	"a reader got an event without its name", "a read of the past stopped at a gap", "a mirror stopped at a gap",
	"a backup was brought up to date", "a backup from the time of the faults was restored",
	"an input became a dead letter", "a dead letter was erased", "a topic moved to another slot",
	"the filters of a group were rolled back", "a group skipped a message", "a group skipped a gap",
	"erasures had a short deadline for groups", "a replaced leader got loads",
	"clients lost a silent leader", "clients lost a silent follower",
	"a fault hit while a voter was copying", "a second disk was lost during a copy",
	"a disk filled up", "a subtree was trimmed by bytes inside a run",
	"unequal disks filled up while a follower lagged",
	"a leader failed while it sent a snapshot", "a leader failed while it sent a data file",
	"a reader got whole blocks", "a reader got a batch that was compressed for it",
	"a stream broke within a packed batch", "a reader resumed within a packed batch",
	"a packed batch left out deleted messages", "a packed batch left out erased messages",
	"a packed batch left out expired messages",
}

// saw records an event.
func (c *cluster) saw(event string) {
	if !slices.Contains(events, event) {
		panic(event + " is not in the list of events")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.seen[event] = true
}

func (c *cluster) sawIf(happened bool, event string) {
	if happened {
		c.saw(event)
	}
}

// lookAtHistory records the events that the clients saw.
func (c *cluster) lookAtHistory(h *history.History) {
	byResult := map[history.Result]string{
		history.Duplicate: "a retry was a duplicate",
		history.Refused:   "a condition failed",
		history.Changed:   "a filter had matched",
		history.Gap:       "a number was missing",
		history.Unknown:   "an outcome stayed unknown",
		history.Failed:    "a batch was refused",
		history.OverQuota: "a tenant reached its quota",
	}
	for _, a := range h.Attempts {
		if event, ok := byResult[a.Result]; ok {
			c.saw(event)
		}
	}

	for _, r := range h.Reads {
		c.sawIf(len(r.Messages) > 1000 && r.Reader < firstFinalReader, "a reader passed 1000 messages")
		c.sawIf(slices.ContainsFunc(r.Expired, func(e history.Expired) bool { return e.Forgotten }),
			"a reader was told of forgotten topics")
		for _, e := range r.Events {
			c.sawIf(e.Exact, "a reader was told of a deletion")
			c.sawIf(!e.Exact, "a reader got an event without its name")
		}
	}

	for _, l := range h.Looks {
		c.sawIf(l.Stopped != nil, "a read of the past stopped at a gap")
	}
}

// lookAtLog records the events that the committed log shows.
func (c *cluster) lookAtLog(t *ledger.Truth) {
	c.sawIf(t.Trims > 0, "messages of a subtree expired")
	c.sawIf(t.TrimsInsideRuns > 0, "a subtree was trimmed by bytes inside a run")
	c.sawIf(t.Replaced > 0, "a topic kept only its last messages")
	c.sawIf(t.Drops > 0, "a file without remaining messages was deleted")
	c.sawIf(t.Surveys.Published, "a client published during a survey")
	c.sawIf(t.Surveys.LeaderChanged, "the leader changed during a survey")
	c.sawIf(t.ExpiredRuns > 0, "retention reached merged runs")
	c.sawIf(t.CanceledJobs > 0, "a compaction job was canceled")
	c.sawIf(t.Rewrites > 0, "a range was rewritten in place")
	c.sawIf(t.Reliefs > 0, "a full quota was counted again")
	c.sawIf(t.Clocks.Falls > 0, "timestamps went backwards")

	last := map[string]history.Message{}
	for _, m := range t.Stream {
		before, known := last[m.Topic]
		c.sawIf(m.Prev == 0 && known && before.Deleted == 0, "a forgotten topic was used again")
		c.sawIf(before.Deleted != 0, "a deleted topic was used again")
		last[m.Topic] = m
	}
}

// lookAtFiles records what the manifest shows about compaction.
func (c *cluster) lookAtFiles(m segments.Manifest) {
	for _, r := range m.Ranges() {
		c.sawIf(!r.Full(), "a merge left out deleted messages")
	}
	ranges := compactor.Ranges(m)
	state := compactor.State{Settings: c.plan.compaction, Ranges: ranges, FreeBytes: math.MaxInt64}
	settled := compactor.Plan(state).Settled
	for i, r := range ranges {
		c.sawIf(r.Tier > 1, "sorted runs were merged")
		c.sawIf(r.Tier > 0 && settled[i], "a sorted run was finished")
	}
}

// lookAtValues records events for a session that started with the last message of each topic. For example, it records
// that such a message was in a merged file.
func (c *cluster) lookAtValues(r history.Read) {
	if len(r.Messages) == 0 || r.Messages[0].Seq > r.Latest {
		return
	}

	seq := r.Messages[0].Seq
	for _, m := range c.machines {
		if p := m.process(); p != nil {
			merged := slices.ContainsFunc(p.replica.Catalog().Files(), func(f segments.FileMeta) bool {
				return f.Tier > 0 && f.First <= seq && seq <= f.Last
			})
			c.sawIf(merged && seq < p.replica.Catalog().TipFirst(), "a latest value was in a merged file")
			c.sawIf(p.replica.State().Subtrees().TrimPoints.DeletesAfter(r.After, r.Filters),
				"a latest value was read under retention")
		}
	}
}

// lagging records an event if a reader at the given seq has fallen behind the oldest message in any node's tip.
func (c *cluster) lagging(at uint64) {
	for _, m := range c.machines {
		if p := m.process(); p != nil && at+1 < p.replica.Catalog().TipFirst() {
			c.saw("a reader left the tip")
		}
	}
}

// sawList returns the events in one line.
func (c *cluster) sawList() string {
	var out []string
	for _, e := range events {
		if c.seen[e] {
			out = append(out, e)
		}
	}
	return strings.Join(out, "; ")
}
