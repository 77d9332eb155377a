package leader

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/node/consensus"
	"chorale/node/replica/leader/expiry"
	"chorale/node/status/failure"
	"chorale/raftfsm"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/sync/semaphore"
)

// Calls are the requests that only the leader can answer. On other nodes, each method returns failure.ErrNotLeader.
// It is safe for concurrent use.
//
// A read calls ConfirmRead, which asks a majority: a deposed leader could otherwise answer from an old state.
// CheckLeader asks no other node. It is enough before a write, whose own commit is the proof.
type Calls struct {
	raft   *consensus.Node
	duties *Duties
	state  *raftfsm.FSM
	log    hclog.Logger

	// surveying lets one large deletion run at a time. It is taken before the first survey, and released when the
	// deletion is applied.
	surveying *semaphore.Weighted
}

// NewCalls returns the calls of the node that has these duties.
func NewCalls(raft *consensus.Node, duties *Duties) *Calls {
	return &Calls{raft: raft, duties: duties, state: duties.State, log: duties.Log, surveying: semaphore.NewWeighted(1)}
}

// RetentionStatus describes the retention policies and the unexpired part of the stream.
type RetentionStatus struct {
	raftfsm.Retention
	Oldest     uint64 // seq of the oldest message
	OldestTime int64  // time of the oldest message, or 0 unless a file begins with it
	Bytes      int64  // total size of the data files
	Subtrees   raftfsm.Subtrees
	Version    uint64 // see raftfsm.SetRules
}

// Retention returns the retention status, including all changes committed before the call.
func (c *Calls) Retention(ctx context.Context) (RetentionStatus, error) {
	if err := c.raft.ConfirmRead(ctx); err != nil {
		return RetentionStatus{}, err
	}

	m := c.duties.History.Manifest()
	v := c.state.View()
	k := RetentionStatus{
		Version:   v.Index,
		Retention: v.Retention,
		Subtrees:  c.state.Subtrees(),
		Oldest:    c.state.Oldest(),
		Bytes:     c.duties.History.Stats().Bytes,
	}
	if len(m.Files) > 0 && m.Oldest() == k.Oldest {
		k.OldestTime = m.Files[0].FirstTime
	}
	return k, nil
}

// Preview returns what a policy would delete now.
func (c *Calls) Preview(ctx context.Context, policy retention.Rule) (expiry.Preview, error) {
	if err := c.raft.ConfirmRead(ctx); err != nil {
		return expiry.Preview{}, err
	}
	d, err := c.duties.expirer().Preview(ctx, policy)
	if err != nil {
		return d, fmt.Errorf("%w: counting what would be deleted: %w", failure.ErrUnavailable, err)
	}
	return d, nil
}

// SpaceWarning warns if a policy would delete what its preview d says without freeing disk space, or without freeing as
// much as a full disk needs. Otherwise it returns "". The text is a sentence without a full stop.
func (c *Calls) SpaceWarning(ctx context.Context, policy retention.Rule, d expiry.Preview) string {
	missingBytes := c.duties.missingBytes()
	m := c.duties.History.Manifest()
	s := c.duties.Planner.State(m, nil)

	if d.Before > 0 {
		if relief, known := c.duties.expirer().PreviewRelief(ctx, policy, d, m, s); known {
			return spaceWarning(relief, missingBytes, s.LeastFreedBytes())
		}
	}

	switch {
	case missingBytes == 0:
		return ""
	case d.Before == 0:
		return "the disks are full, and this limit deletes nothing now: to free space, choose a lower limit"
	}
	return "the disks are full, and there was too much to read for an estimate of the space that this limit frees"
}

// SetRetention replaces the retention of the whole stream.
func (c *Calls) SetRetention(ctx context.Context, change raftfsm.SetRetention) error {
	err := c.configure(ctx, change)
	if err == nil {
		c.log.Info("retention of the stream changed", "age", time.Duration(change.Age), "bytes", change.Bytes)
	}
	return err
}

// SetRules changes the retention rules of some filters. A refusal wraps failure.ErrInvalid or access.ErrDenied.
func (c *Calls) SetRules(ctx context.Context, change raftfsm.SetRules) error {
	if err := c.raft.CheckLeader(); err != nil {
		return err
	}
	if err := expiry.CheckLeftovers(c.state, change, c.someDiskIsFull()); err != nil {
		return fmt.Errorf("%w: %w", failure.ErrInvalid, err)
	}

	err := c.configure(ctx, change)
	if err == nil {
		c.log.Debug("retention rules of subtrees changed", "rules", len(change.Rules))
	}
	return err
}

// someDiskIsFull reports whether publishing has stopped for lack of space, or any one member lacks space.
func (c *Calls) someDiskIsFull() bool {
	for _, report := range c.duties.Voters.Reports() {
		if report.Disk.Low {
			return true
		}
	}
	return c.duties.FullDisks() != nil
}

// ChangeSettings applies the nonzero fields of its argument to the cluster's settings, and returns the complete new
// settings.
func (c *Calls) ChangeSettings(ctx context.Context, change raftfsm.Settings) (raftfsm.Settings, error) {
	if err := c.configure(ctx, change); err != nil {
		return raftfsm.Settings{}, err
	}

	now := c.state.Settings()
	c.log.Info("cluster settings changed",
		"segment_size", now.SegmentBytes, "payload_limit", now.PayloadLimit, "topic_limit", now.TopicLimit,
		"erase_interval", time.Duration(now.EraseEvery()), "erase_wait", time.Duration(now.WaitForGroups()),
		"record_publisher", now.RecordPublisher == raftfsm.On)
	return now, nil
}

// configure commits a command that changes the retention, rules or settings of the cluster.
//
// A request can be held up in a partition or a paused node until its caller has given up and made a newer change. Its
// cancellation then arrives right after it. Committing a barrier first leaves time for that, so the old change is
// dropped. A change of retention with a version doesn't depend on that.
func (c *Calls) configure(ctx context.Context, command any) error {
	if err := c.raft.CommitBarrier(ctx, raftfsm.PurposeOf(raftfsm.Encode(command))); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}

	err := c.raft.Propose(ctx, command)
	switch {
	case !failure.IsRejection(err):
		return err
	case errors.Is(err, raftfsm.ErrBadRetention), errors.Is(err, raftfsm.ErrBadSettings),
		errors.Is(err, retention.ErrBad):
		return fmt.Errorf("%w: %w", failure.ErrInvalid, err)
	case errors.Is(err, access.ErrDenied), errors.Is(err, raftfsm.ErrPolicyChanged):
		return err
	}
	return fmt.Errorf("%w: %w", failure.ErrUnavailable, err)
}

// Producer describes a producer. The result is zero if the producer is unknown. Producer first waits for batches in
// flight. It writes nothing, because every client may call it.
func (c *Calls) Producer(ctx context.Context, id message.ProducerID) (raftfsm.Producer, error) {
	if err := c.raft.CheckLeader(); err != nil {
		return raftfsm.Producer{}, err
	}
	if err := c.raft.AwaitProposals(ctx); err != nil {
		return raftfsm.Producer{}, fmt.Errorf("%w: the leader has batches that aren't committed yet: %w",
			failure.ErrUnavailable, err)
	}
	if err := c.raft.ConfirmRead(ctx); err != nil {
		return raftfsm.Producer{}, err
	}

	p, _ := c.state.Producer(id)
	return p, nil
}

// OpenProducer fences the other instances of a producer, and returns the number of its last atomic batch. It returns
// raftfsm.ErrFenced if a higher instance was opened, or raftfsm.ErrProducersFull. The call is safe to repeat.
func (c *Calls) OpenProducer(
	ctx context.Context, id message.ProducerID, tenant access.ID, instance uint64,
) (last uint64, err error) {
	if err := c.raft.CheckLeader(); err != nil {
		return 0, err
	}

	command, err := c.state.PrepareOpen(raftfsm.OpenProducer{
		Producer: id, Tenant: tenant, Instance: instance, Uptime: c.duties.Clock.Now().Uptime,
	})
	if err != nil {
		return 0, err
	}

	result, err := c.raft.Commit(ctx, command)
	switch p, known := c.state.Producer(id); {
	case err != nil:
		return 0, err
	case result.Err != nil && !errors.Is(result.Err, raftfsm.ErrFenced):
		return 0, fmt.Errorf("%w: %w", failure.ErrUnavailable, result.Err)
	case !known:
		return 0, fmt.Errorf("%w: the cluster has already forgotten the producer", failure.ErrUnavailable)
	case p.Instance != instance:
		return 0, raftfsm.ErrFenced
	default:
		return p.Last, nil
	}
}

// ChangeAccess changes a token or a quota. A refusal is an error of package access.
func (c *Calls) ChangeAccess(ctx context.Context, change access.Change) error {
	if err := c.raft.CheckLeader(); err != nil {
		return err
	}
	return c.raft.Propose(ctx, change)
}

// Audit appends a record to the audit log. It bypasses the backpressure on other messages, so that an operator can act
// when the queues are full. The purpose decides whether that also holds for full disks.
func (c *Calls) Audit(ctx context.Context, record []byte, purpose raftfsm.Purpose) error {
	if err := c.raft.CheckLeader(); err != nil {
		return err
	}

	var b message.Builder
	b.Add(0, message.Entry{Topic: access.AuditTopic, Draft: message.Draft{Payload: record}})
	batch := b.Encode(nil, message.ProducerID{})
	if _, err := message.ParseBatch(batch); err != nil {
		return fmt.Errorf("%w: audit record: %w", failure.ErrInvalid, err)
	}

	result := make(chan error, 1)
	c.raft.Submit(batch, purpose, func(_ []raftfsm.Outcome, err error) { result <- err })
	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// EndRequest is how another node asks for the end of the stream.
type EndRequest struct {
	// TermReport can save the leader a round trip.
	TermReport consensus.TermReport
	// Barrier makes the leader commit an entry first. Reads don't need that.
	Barrier bool
	// ForPurge says that an erasure needs the barrier, which may then use the disk reserve.
	ForPurge bool
	// CloseTime, if not 0, asks for an end that has all messages that will ever have an earlier time, in ns.
	CloseTime int64
}

// End returns the end of the stream, which covers everything that was acknowledged before the request was made.
func (c *Calls) End(ctx context.Context, q EndRequest) (end uint64, err error) {
	// A process that was replaced may still run. Its term says nothing about the votes of the member with its ID.
	list, _ := c.state.Members()
	if m, _ := list.Find(string(q.TermReport.ID)); m.StartID != q.TermReport.StartID {
		q.TermReport = consensus.TermReport{}
	}

	switch {
	case q.Barrier && q.ForPurge:
		err = c.raft.CommitBarrier(ctx, raftfsm.ForPurge)
	case q.Barrier:
		err = c.raft.CommitBarrier(ctx, raftfsm.ForEviction)
	case q.CloseTime != 0:
		err = c.closeTime(ctx, q.CloseTime, q.TermReport)
	default:
		err = c.raft.ConfirmReadOf(ctx, q.TermReport)
	}
	if err != nil {
		return 0, err
	}
	return c.state.End(), nil
}
