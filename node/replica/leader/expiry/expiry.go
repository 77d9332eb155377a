// Package expiry deletes expired messages. The leader finds them and proposes commands, which every node applies.
//
// A command raises a trim point, which is the first seq that the stream, a subtree or a topic keeps. Ages are measured
// in the cluster's uptime, so that a wrong wall clock can't make messages expire early.
package expiry

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"chorale/internal/retention"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/recovery"
	"chorale/raftfsm"
	"chorale/segments"

	"github.com/hashicorp/go-hclog"
)

const (
	checkEvery = time.Second
	// The leader stores the uptime at an interval of max(shortest retention age / uptimeSteps, uptimeEvery).
	uptimeSteps = 32
	uptimeEvery = time.Minute
)

// Options are what an Expirer needs.
type Options struct {
	State   *raftfsm.FSM
	History *segments.History
	Topics  *topic.Table
	// Source provides the messages that RunTenants and Preview count for limits in bytes and in messages per topic.
	Source recovery.Source
	// Propose commits a command; see leader.Proposer.
	Propose func(ctx context.Context, command any) error
	// Uptime returns how long the cluster has run, in ns.
	Uptime func() int64
	// ForgetEvery is how often the leader looks for topics without messages; see Expirer.forgetTopics.
	ForgetEvery time.Duration
	// TopicsPerEntry is for raftfsm.ForgetInPieces.
	TopicsPerEntry int
	Log            hclog.Logger
}

// Expirer deletes expired messages while its node leads. Only one goroutine may use it.
type Expirer struct {
	Options
	forgetting forgetting
}

// New returns an Expirer for one term of a leader.
func New(o Options) *Expirer { return &Expirer{Options: o} }

// Run proposes the deletion of expired messages, until ctx ends. Refused proposals are retried at the next check. Run
// reads no files. It leaves the limits that need files to RunTenants.
func (e *Expirer) Run(ctx context.Context) {
	tick := time.Tick(checkEvery)
	for wait.For(ctx, tick) {
		now := e.Uptime()
		e.expireStream(ctx, now)
		e.trimByAge(ctx, now)
		e.storeUptime(ctx, now)
		e.forgetTopics(ctx)
	}
}

// expireStream enforces the retention policy for the whole stream, and drops the files before its trim point.
func (e *Expirer) expireStream(ctx context.Context, now int64) {
	m := e.History.Manifest()
	before := e.State.Oldest()
	x := raftfsm.Expire{Uptime: now, Oldest: max(before, e.oldest(e.State.View().Retention, m, now))}
	dropsFiles := len(x.Files(m)) > 0
	if x.Oldest == before && !dropsFiles {
		return
	}

	if e.put(ctx, x) && dropsFiles {
		e.Log.Info("messages expired", "from", m.Oldest(), "oldest", x.Oldest)
	}
}

// oldest returns the first seq that a policy for the whole stream keeps.
func (e *Expirer) oldest(r raftfsm.Retention, m segments.Manifest, now int64) uint64 {
	return r.Oldest(m, e.State.Before(now-r.Age))
}

// trimByAge raises the trim point of each subtree that has a limit by age. A trim point is the first seq that is kept.
// State.Before turns an uptime into the last seq that was stored before it.
func (e *Expirer) trimByAge(ctx context.Context, now int64) {
	var points []raftfsm.RulePoint
	for _, r := range e.State.Subtrees().Rules {
		if r.Age > 0 {
			points = append(points, raftfsm.RulePoint{Rule: r.Rule, Seq: e.State.Before(now-r.Age) + 1})
		}
	}
	e.trim(ctx, now, points)
}

// trim proposes those of the points that delete something new.
func (e *Expirer) trim(ctx context.Context, now int64, points []raftfsm.RulePoint) {
	points = slices.DeleteFunc(points, func(p raftfsm.RulePoint) bool { return e.hasExpired(p.Rule.Filter, p.Seq) })
	if len(points) > 0 && e.put(ctx, raftfsm.Trim{Uptime: now, Points: points}) {
		e.Log.Debug("messages of subtrees expired", "trim_points", len(points))
	}
}

// storeUptime commits the cluster's uptime, which is the clock for expiry by age. Otherwise an idle cluster would lose
// its uptime when all nodes restart. It does nothing if the stored uptime is recent, or no message is left to expire.
func (e *Expirer) storeUptime(ctx context.Context, now int64) {
	v := e.State.View()
	shortest, longest := v.Retention.Age, v.Retention.Age
	for _, r := range e.State.Subtrees().Rules {
		if r.Age > 0 {
			shortest = min(cmp.Or(shortest, r.Age), r.Age)
			longest = max(longest, r.Age)
		}
	}

	if shortest > 0 && now-v.Uptime >= max(shortest/uptimeSteps, int64(uptimeEvery)) &&
		e.State.Before(now-longest) < v.LastSeq {
		e.put(ctx, raftfsm.Expire{Uptime: now})
	}
}

// put commits a command, and reports whether the state machine accepted it.
func (e *Expirer) put(ctx context.Context, command any) bool {
	err := e.Propose(ctx, command)
	if err != nil {
		e.Log.Debug("a command was not accepted", "command", fmt.Sprintf("%T", command), "error", err)
	}
	return err == nil
}

// byTopic returns the trim points by topic ID. Each result is max(trim point, lowest).
func (e *Expirer) byTopic(p *retention.TrimPoints, lowest uint64) segments.TrimPoints {
	return segments.TrimPoints{
		Highest: max(p.Highest(), lowest),
		Of:      func(id uint32) uint64 { return max(p.OfID(e.Topics.View(), id), lowest) },
	}
}
