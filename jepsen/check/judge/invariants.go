package judge

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"chorale/jepsen/check"
	"chorale/jepsen/history"
)

// searchLimit is how long the search for a linearization of one topic may take.
const searchLimit = time.Minute

// ownOnly lists the invariants that aren't checked on an attached cluster.
// Such a cluster existed before the run. The tool doesn't set its retention, back it up or watch its processes.
var ownOnly = []string{"retention", "backups", "crashes"}

// ofConsumers lists the invariants that aren't checked if the run has no consumers, as on an attached cluster.
var ofConsumers = []string{"outputs", "leases"}

// Invariants lists what Judge checks. Each entry has a name, a promise, what is counted, the findings of package check
// that break the promise, and a function from this file. Many of these functions only count what was checked. That
// count matters: with 0, the verdict is unknown instead of passed.
var Invariants = []Invariant{
	{
		"durable", "Every acknowledged message is in the stream until it expires.", "acknowledged publishes",
		[]string{"lost"}, durable,
	},
	{
		"genuine", "Every message was published, and wasn't refused.", "messages", []string{"unexpected", "resurrected"},
		messages,
	},
	{
		"order", "Messages keep their acknowledged seq and follow real time.", "messages",
		[]string{"misplaced", "broken-chain", "back-in-time"}, messages,
	},
	{
		"atomic", "An atomic publish is stored as a whole or not at all.", "atomic publishes",
		[]string{"torn-atomic-batch"}, atomic,
	},
	{
		"producers", "Retries store nothing twice, and keep the order.", "publishes",
		[]string{"duplicate", "nonmonotonic-producer", "changed-answer"}, producers,
	},
	{
		"conditions", "Conditional publishes and gets are linearizable.", "operations", []string{"wrong-condition"},
		conditions,
	},
	{
		"reads", "Subscribers get exactly their messages, also after resuming.", "deliveries",
		[]string{"wrong-read", "false-gap"}, reads,
	},
	{"fresh", "A read to the end includes all acknowledged messages.", "reads to the end", []string{"stale-read"}, fresh},
	{
		"moments", "No message is stored later with a time at which a read has ended.", "starts and ends at a time",
		[]string{"moment-not-final"}, moments,
	},
	{
		"retention", "Retention deletes only what a policy allows.", "deleted messages", []string{"expired-early"}, retention,
	},
	{
		"outputs", "Consumers publish one output per input, in order per key.", "outputs", []string{"wrong-output"},
		outputs,
	},
	{"leases", "No commit follows a newer lease of its slot.", "leases", []string{"stale-commit"}, leases},
	{"backups", "Backups stay intact, and the last one restores the stream.", "verifications", nil, backups},
	{"replicas", "All nodes deliver the same bytes.", "nodes", nil, replicas},
	{"files", "All nodes build the same data files, and have them in the end.", "files", nil, files},
	{"members", "Each term has one leader. All nodes know the same members.", "terms", nil, members},
	{"recovery", "The cluster works again after faults.", "waits", nil, recovery},
	{"crashes", "No node panics, or exits or refuses to run without a reason.", "nodes", nil, exits},
	{"clients", "The client library hides the faults from its callers.", "calls", nil, clients},
}

func count[T any](list []T, is func(T) bool) (n int) {
	for _, x := range list {
		if is(x) {
			n++
		}
	}
	return n
}

// The check "durable" also reports how much was lost and when, because that helps to identify the fault
// that caused the loss.
func durable(t *trial, v *Verdict) {
	var lost []time.Duration
	seen := map[int]bool{}
	for _, a := range t.History.Attempts {
		if a.Acknowledged() && !seen[a.AtomicBatch] {
			seen[a.AtomicBatch] = true
			if !t.placed.Stored(a.AtomicBatch) {
				lost = append(lost, a.Answered)
			}
		}
	}

	v.Checked = len(seen)
	if len(lost) > 0 {
		v.add(slices.Min(lost), "%d of %d acknowledged publishes are lost. They were acknowledged between %.2f s and %.2f s.",
			len(lost), len(seen), slices.Min(lost).Seconds(), slices.Max(lost).Seconds())
	}
}

func messages(t *trial, v *Verdict) { v.Checked = t.final.Messages }

func atomic(t *trial, v *Verdict) {
	v.Checked = count(t.History.AtomicBatches, func(ab history.AtomicBatch) bool { return len(ab.Messages) > 1 })
}

func producers(t *trial, v *Verdict) { v.Checked = len(t.History.Attempts) }

func conditions(t *trial, v *Verdict) {
	found, checked, undecided := check.Linearizable(t.placed, searchLimit)
	for _, f := range found {
		v.add(0, "%v", f)
	}
	v.Checked = checked
	if len(undecided) > 0 {
		v.WhyUnknown = fmt.Sprintf("the search for an order of the operations on %s took longer than %v",
			strings.Join(undecided, ", "), searchLimit)
	}
}

func reads(t *trial, v *Verdict) {
	for _, r := range t.History.Reads {
		v.Checked += len(r.Messages)
	}
}

func fresh(t *trial, v *Verdict) {
	v.Checked = count(t.History.Reads, func(r history.Read) bool { return r.Ended || r.FromNow })
}

func moments(t *trial, v *Verdict) { v.Checked = len(t.History.Boundaries) }

func retention(t *trial, v *Verdict) { v.Checked = t.expiry.Deleted }

func outputs(t *trial, v *Verdict) {
	v.Checked = count(t.final.stream, func(m history.Message) bool {
		return strings.HasPrefix(m.Topic, history.CopyPrefix)
	})
	if t.History.Work.Done == 0 {
		v.WhyUnknown = "the consumers haven't caught up after the run"
	}
}

func leases(t *trial, v *Verdict) { v.Checked = len(t.History.Leases) }

func backups(t *trial, v *Verdict) {
	v.Checked = len(t.Backups)
	var newest uint64
	for _, b := range t.Backups {
		switch {
		case b.Damage != "":
			v.add(b.At, "%s", b.Damage)
		case b.Seq < newest:
			v.add(b.At, "the backup ends at seq %d, but it ended at %d before", b.Seq, newest)
		}
		newest = max(newest, b.Seq)
	}

	switch r := t.Restored; {
	case r.Unchecked != "":
		v.WhyUnknown = "the backup wasn't restored: " + r.Unchecked
	case r.Error != "":
		v.add(0, "the restored cluster doesn't work: %s", r.Error)
	case t.final == nil:
		v.WhyUnknown = noStream
	case len(t.Backups) > 0:
		for _, f := range check.Same(t.final.Node, t.final.stream, "the restored cluster", r.Messages) {
			v.add(0, "%v", f)
		}
	}
}

func replicas(t *trial, v *Verdict) {
	for _, d := range t.digests {
		if !d.Complete {
			v.WhyUnknown = d.Node + " didn't deliver the whole stream after the run"
			continue
		}

		v.Checked++
		if d.SHA256 != t.final.SHA256 {
			for _, f := range check.Same(t.final.Node, t.final.stream, d.Node, d.stream) {
				v.add(0, "%v", f)
			}
		}
	}
}

// inspected returns the nodes whose final state is known.
func (t *trial) inspected(v *Verdict) (out []Node) {
	for _, n := range t.Nodes {
		if n.Unchecked != "" {
			v.WhyUnknown = fmt.Sprintf("%s couldn't be inspected: %s", n.Name, n.Unchecked)
		} else {
			out = append(out, n)
		}
	}
	return out
}

func files(t *trial, v *Verdict) {
	for _, n := range t.inspected(v) {
		v.Checked += n.Files
	}
	for _, n := range t.Nodes { // damage may be the reason why a node couldn't be inspected
		for _, text := range n.Damaged {
			v.add(0, "%s: %s", n.Name, text)
		}
	}
}

// The check "members" counts a node as the leader of a term only if two consecutive samples say so, because a node's
// state and term aren't read atomically.
func members(t *trial, v *Verdict) {
	leaders, previous := map[uint64]string{}, map[string]Sample{}
	for _, s := range t.Samples {
		if p := previous[s.Node]; s.State == "leader" && p.State == "leader" && p.Term == s.Term {
			if other := leaders[s.Term]; other != "" && other != s.Node {
				v.add(s.At, "both %s and %s lead in term %d", other, s.Node, s.Term)
			}
			leaders[s.Term] = s.Node
		}
		previous[s.Node] = s
	}
	v.Checked = len(leaders)

	nodes := t.inspected(v)
	for _, n := range nodes {
		if !slices.Equal(n.Members, nodes[0].Members) {
			v.add(0, "%s knows the members %q, but %s knows %q", nodes[0].Name, nodes[0].Members, n.Name, n.Members)
		}
	}
}

func recovery(t *trial, v *Verdict) {
	v.Checked = t.Waits
	for _, s := range t.Stalls {
		if s.Excused {
			v.WhyUnknown = cmp.Or(v.WhyUnknown, s.Text)
		} else {
			v.add(s.At, "%s", s.Text)
		}
	}
}

func exits(t *trial, v *Verdict) {
	v.Checked = len(t.Nodes)
	for _, e := range t.Exits {
		if !e.Allowed {
			v.add(e.At, "%s", e.Text)
		}
	}
}

func clients(t *trial, v *Verdict) {
	v.Checked = len(t.History.Attempts) + len(t.History.Reads) + len(t.History.Gets)
	for _, e := range t.Errors {
		v.add(e.At, "%s", e.Text)
	}
}
