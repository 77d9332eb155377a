package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"
	"unicode/utf8"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/wait"
)

// Lease is the right of a member to work on a slot of its group. It ends when the member releases the slot, or the
// cluster gives it to another member. The member may learn of that late, but its commits fail from that moment on.
type Lease struct {
	Slot int
	// Token is higher than that of all earlier leases on the slot's topics. Use it as a fencing token: another system
	// that keeps the highest token per topic can refuse the writes of a former owner.
	Token uint64
	// Position is what was committed when the lease began. It doesn't follow the commits, so use Subscribe to continue.
	// Filters are those of the group.
	Position Position
	Filters  []string

	client   *Client
	group    string
	topics   *api.Slot
	timeout  time.Duration // see GroupOptions.Timeout
	waits    *waiter
	progress *progress
	oneByOne bool // a batch hung under an earlier lease, so the handler first gets single messages

	owned     context.Context // ends when the lease is lost, or the work on it has ended
	end       context.CancelCauseFunc
	releasing chan struct{}
	renew     wait.Signal
	done      chan struct{} // closed when the work has returned

	deadLetter string          // the prefix of the topics for dead letters, or ""
	retries    chan *api.Retry // the newest dead letter that the node wants retried
	retried    uint64          // the ID of that letter; guarded by groupMember.mu
}

// Releasing returns a channel that is closed when a rebalance gives the slot to another member. Then commit, and return
// nil. If that takes longer than GroupOptions.Timeout, the lease is lost.
func (c *Lease) Releasing() <-chan struct{} { return c.releasing }

// Subscribe subscribes to the slot's messages after the last commit. It ignores the Filters, AddFilters and From of the
// options. The default Name is that of the group. It leaves out what was skipped, or handled with a former layout.
// The subscriptions of all slots of a group buffer about 64 MiB together, so the default BatchBytes is lower if the
// group has more than 32 slots.
//
// To start over, such as after a *ConditionError, discard your uncommitted outputs, close the old subscription, and
// call Subscribe again. If the outcome of the last commit is unknown, Subscribe first repeats that commit. So the new
// subscription delivers exactly the inputs whose outputs aren't stored.
func (c *Lease) Subscribe(ctx context.Context, o SubscribeOptions) (*Subscription, error) {
	if o.Where != "" {
		return nil, fmt.Errorf("%w: a group can't have a condition (Where): skip the messages in your handler", ErrInvalid)
	}

	start, reader, err := c.progress.resume(ctx)
	if err != nil {
		return nil, err
	}

	o.Filters, o.AddFilters = c.Filters, nil
	o.Name = cmp.Or(o.Name, c.group)
	o.From = Resume(start)
	batch, _ := slotBuffers(c.topics)
	o.BatchBytes = cmp.Or(o.BatchBytes, batch)
	o.slot, o.reader = c.topics, reader
	return c.client.Subscribe(ctx, o)
}

// Commit stores a position and the messages that were derived from the inputs before it, or stores nothing. The
// position can come from any subscription with the group's filters. If there are outputs, it must be after the last
// commit. Commit must not be called concurrently.
//
// Pass the Position of the last Delivery, Batch or Deletion that you have handled. Subscription.Position is still
// before that message until you read again, so the slot's next owner would store its outputs a second time. Commit
// therefore refuses outputs with such a position, and with one that was read from text, which may be such a position.
// Subscription.Position is fine without outputs, or after a read that has returned no message, such as a timeout.
//
// Commit refuses outputs from a subscription of Lease.Subscribe after another subscription has stored outputs for the
// same inputs. Also set Message.Input on each output: Commit then refuses it if an earlier commit has covered that
// input, wherever you have read it.
//
// It tries until it knows the outcome, and the messages are stored at most once. The errors are ErrLeaseLost,
// ErrNoGroup, ErrInvalid, ErrDenied, ErrRefused, *ConditionError, *ChangedError and ErrClosed. After the context's
// error, the outcome is unknown. If that commit had outputs, repeat it or call Subscribe again: until then, a commit of
// another position gives ErrInvalid. ErrLeaseLost can also hide an earlier attempt that has succeeded. Either way, the
// next owner continues after what was stored.
func (c *Lease) Commit(ctx context.Context, p Position, outputs ...Message) error {
	if len(outputs) > 0 && !p.takesOutputs {
		return fmt.Errorf("%w: the outputs could be stored twice, because the position may be before their inputs, as "+
			"Subscription.Position is until the next read: pass Delivery.Position, Batch.Position or Deletion.Position of "+
			"the last input, and not a copy that was read from text. If a deletion's position is before its Seq, "+
			"commit its outputs with those of the next input", ErrInvalid)
	}

	messages, _, err := encodeOutputs(outputs)
	if err != nil {
		return err
	}
	return c.progress.commit(ctx, &commit{position: p, outputs: messages})
}

// encodeOutputs checks messages, and returns copies with an upper bound of their size in a batch.
func encodeOutputs(outputs []Message) (messages []*api.Message, size int, err error) {
	if len(outputs) == 0 {
		return nil, 0, nil
	}
	if len(outputs) > api.MaxCommitMessages {
		return nil, 0, fmt.Errorf("%w: %d outputs: at most %d are allowed", ErrInvalid, len(outputs), api.MaxCommitMessages)
	}

	entries := make([]message.Entry, len(outputs))
	for i, m := range outputs {
		entries[i] = m.entry()
	}
	if size, err = checkAtomicBatch(entries, message.MaxPayloadBytes); err != nil {
		return nil, 0, invalid{err}
	}

	for _, m := range outputs {
		messages = append(messages, encodeOutput(m))
	}
	return messages, size, nil
}

func encodeOutput(m Message) *api.Message {
	out := &api.Message{Topic: m.Topic, Payload: bytes.Clone(m.Payload), ExpectedLastSeq: m.ExpectedLastSeq}
	out.InputTopic, out.InputSeq = m.Input.Topic, m.Input.Seq
	if u := m.Unchanged; u != nil {
		out.Unchanged = &api.Unchanged{Filters: slices.Clone(u.Filters), SinceSeq: u.Since}
	}
	for _, h := range m.Headers {
		header := &api.Header{Key: h.Key, Value: bytes.Clone(h.Value)}
		if !utf8.ValidString(h.Key) {
			header.Key, header.BinaryKey = "", []byte(h.Key)
		}
		out.Headers = append(out.Headers, header)
	}
	return out
}

// call repeats a commit until a node decides it.
func (c *Lease) call(ctx context.Context, q *api.CommitRequest) error {
	q.Group = c.group
	q.Slot = uint32(c.Slot)
	q.Lease = c.Token
	q.DeadLetter = c.deadLetter

	r, done := c.client.nodes.callRoute()
	defer done()

	for {
		n, err := c.client.tryNext(ctx, r, c.waits, func(ctx context.Context, n *node) error {
			_, err := n.groups.Commit(ctx, q)
			return err
		})

		e, fromNode := errors.AsType[*nodeError](err)
		switch {
		case err == nil:
			c.waits.serve(n.address)
			return nil
		case !fromNode:
			return c.waits.withLastError(err)
		case e.retry:
			c.waits.fail(e)
		case e.condition != nil:
			return e.condition
		case e.kind == ErrLeaseLost:
			c.end(ErrLeaseLost)
			return e.full()
		default:
			return e.full()
		}
	}
}

// keepAlive renews the lease whenever the node asks for that, until the lease ends.
// A renewal is an empty commit.
func (c *Lease) keepAlive() {
	for wait.For(c.owned, c.renew) {
		_ = c.call(c.owned, &api.CommitRequest{}) // the work gets the same error from its next commit
	}
}
