package client

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"slices"
	"time"

	"chorale/api"
	"chorale/internal/wait"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// stateTimeout is how long a node may take to capture its state.
const stateTimeout = time.Minute

var errStalled = errors.New("no answer in time")

// try makes a call on each node in turn until one succeeds.
func (c *Client) try(ctx context.Context, call func(context.Context, *node) error) error {
	return c.tryExcept(ctx, new([]*node), call)
}

// tryExcept is like try, but doesn't return to the nodes that the call adds to *skip.
func (c *Client) tryExcept(ctx context.Context, skip *[]*node, call func(context.Context, *node) error) error {
	var last error
	told := false // true if a node sent the error in "last"; a later connection error must not replace that error
	for tries := 0; tries < len(c.nodes.all()); tries++ {
		n, err := c.nodes.next(ctx, *skip...)
		if err != nil {
			return err
		}
		err = c.tryOne(ctx, n, call)
		e, ok := errors.AsType[*nodeError](err)
		if !ok {
			return err
		}
		if !told || e.answered {
			last, told = e.full(), e.answered || e.kind == ErrTLS
		}
		if !e.retry {
			break
		}
	}
	return last
}

// tryOne makes a call on a node, and repeats it while a quota refuses it. The error is a *nodeError, ErrClosed, or wraps
// ctx.Err().
func (c *Client) tryOne(ctx context.Context, n *node, call func(context.Context, *node) error) error {
	var held *nodeError
	err := call(ctx, n)
	for err != nil {
		e := n.failure(err)
		if e.kind != ErrThrottled || !e.retry {
			break
		}
		if held = e; !c.sleep(ctx, e.retryAfter) {
			break
		}
		err = call(ctx, n)
	}
	switch {
	case err == nil:
		c.nodes.worked(n)
		return nil
	case c.ctx.Err() != nil:
		return fmt.Errorf("%w: the client", ErrClosed)
	case ctx.Err() != nil && held != nil:
		return fmt.Errorf("%w while waiting for a quota: %w", ctx.Err(), &subkind{ErrThrottled, held.Error()})
	case ctx.Err() != nil:
		return ctx.Err()
	}
	e := n.failure(err)
	if e.retry {
		c.nodes.failed(n, e.answered)
	}
	return e
}

// sleep returns false if ctx ends or the client is closed before the time has passed.
func (c *Client) sleep(ctx context.Context, d time.Duration) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.ctx, cancel)()
	return wait.Sleep(ctx, d)
}

// ask wraps c.try for a unary call. Each node must respond within Options.StallAfter.
func (c *Client) ask(ctx context.Context, call func(context.Context, *node) error) error {
	return c.try(ctx, func(ctx context.Context, n *node) error {
		ctx, cancel := context.WithTimeout(ctx, c.stall)
		defer cancel()
		return call(ctx, n)
	})
}

// get calls a method of the Stream service through c.ask.
func get[Q, R any](ctx context.Context, c *Client, method func(api.StreamClient, context.Context, *Q, ...grpc.CallOption) (*R, error), q *Q) (r *R, err error) {
	err = c.ask(ctx, func(ctx context.Context, n *node) error {
		r, err = method(n.stream, ctx, q)
		return err
	})
	return r, err
}

// receive passes each response of a stream to the callback "take", and stops when the callback returns false. receive
// returns errStalled if the next response takes longer than the stall timeout.
func receive[R any](ctx context.Context, stall time.Duration, open func(context.Context) (grpc.ServerStreamingClient[R], error), take func(*R) bool) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	late := time.AfterFunc(stall, func() { cancel(errStalled) })
	defer late.Stop()
	stream, err := open(ctx)
	for err == nil {
		var r *R
		if r, err = stream.Recv(); err == nil {
			late.Stop()
			if !take(r) {
				return nil
			}
			late.Reset(stall)
		}
	}
	if err == io.EOF {
		return nil
	}
	if context.Cause(ctx) == errStalled {
		return errStalled
	}
	return err
}

// stream is like try, for a call with many responses. It doesn't fail over after the first response, because
// the responses of two nodes may not fit together.
func stream[R any](ctx context.Context, c *Client, stall time.Duration, open func(context.Context, *node) (grpc.ServerStreamingClient[R], error), take func(*R) bool) error {
	return c.try(ctx, func(ctx context.Context, n *node) error {
		begun := false
		err := receive(ctx, stall, func(ctx context.Context) (grpc.ServerStreamingClient[R], error) { return open(ctx, n) }, func(r *R) bool {
			begun = true
			return take(r)
		})
		if err != nil && begun {
			e := n.failure(err)
			e.retry = false
			return e
		}
		return err
	})
}

// Addresses returns the addresses that the client was given.
func (c *Client) Addresses() (out []string) {
	for _, n := range c.nodes.all() {
		if !n.learned {
			out = append(out, n.address)
		}
	}
	return out
}

// Status returns what a node knows about itself and its cluster. The address must be one of
// Addresses, or empty for any node.
func (c *Client) Status(ctx context.Context, address string) (out *api.GetStatusResponse, err error) {
	if address == "" {
		return get(ctx, c, api.StreamClient.GetStatus, &api.GetStatusRequest{})
	}
	for _, n := range c.nodes.all() {
		if n.address != address {
			continue
		}
		err := c.tryOne(ctx, n, func(ctx context.Context, n *node) error {
			ctx, cancel := context.WithTimeout(ctx, c.stall)
			defer cancel()
			out, err = n.stream.GetStatus(ctx, &api.GetStatusRequest{})
			return err
		})
		return out, err
	}
	return nil, fmt.Errorf("%w: %s is not an address of this client", ErrInvalid, address)
}

// LastNumber returns the number of the last message or atomic group that the cluster has processed for a producer. That
// message may have been refused, for example because its condition failed. The result is 0 if the cluster doesn't know the
// producer. A publisher that still runs can raise the number at any time; Publisher.Open returns a number that is final.
func (c *Client) LastNumber(ctx context.Context, producer ProducerID) (uint64, error) {
	r, err := get(ctx, c, api.StreamClient.GetProducer, &api.GetProducerRequest{ProducerId: producer[:]})
	return r.GetLastNumber(), err
}

// Retention returns the retention policies of the cluster.
func (c *Client) Retention(ctx context.Context) (r *api.GetRetentionResponse, err error) {
	err = c.Cluster(ctx, func(ctx context.Context, n api.AdminClient) error {
		r, err = n.GetRetention(ctx, &api.GetRetentionRequest{})
		return err
	})
	return r, err
}

// PreviewRetention returns what a policy would delete right after it is set. The filter ** is
// the whole stream.
func (c *Client) PreviewRetention(ctx context.Context, policy *api.RetentionPolicy) (r *api.PreviewRetentionResponse, err error) {
	err = c.Cluster(ctx, func(ctx context.Context, n api.AdminClient) error {
		r, err = n.PreviewRetention(ctx, &api.PreviewRetentionRequest{Policy: policy})
		return err
	})
	return r, err
}

// SetRetention replaces the policy with the same filter. A policy without limits removes it. The policies of other filters
// stay. The error is ErrDenied if the change would loosen a policy that a wider administrator has set. Messages beyond the
// limits are deleted at once and cannot be restored.
func (c *Client) SetRetention(ctx context.Context, policy *api.RetentionPolicy) error {
	q := &api.SetRetentionRequest{Policy: policy, ChangeId: rand.Text()}
	return c.Cluster(ctx, func(ctx context.Context, n api.AdminClient) error {
		_, err := n.SetRetention(ctx, q)
		return err
	})
}

// Cluster calls the cluster service on each node in turn until one answers. If the callback changes something, it must wrap its
// error with api.Once, so that the change isn't made twice. Cluster can then fail with ErrUncertain.
func (c *Client) Cluster(ctx context.Context, call func(context.Context, api.AdminClient) error) error {
	return c.ask(ctx, func(ctx context.Context, n *node) error { return call(ctx, api.NewAdminClient(n.conn)) })
}

// Access is like Cluster, for the service that manages tokens and quotas.
func (c *Client) Access(ctx context.Context, call func(context.Context, api.AdminClient) error) error {
	return c.ask(ctx, func(ctx context.Context, n *node) error { return call(ctx, api.NewAdminClient(n.conn)) })
}

// Console is like Cluster, for the service behind the web console.
func (c *Client) Console(ctx context.Context, call func(context.Context, api.AdminClient) error) error {
	return c.ask(ctx, func(ctx context.Context, n *node) error { return call(ctx, api.NewAdminClient(n.conn)) })
}

// Topics ranges over the topics that match the filters, sorted by name. Without filters, it ranges over all
// topics. It stops after yielding an error.
func (c *Client) Topics(ctx context.Context, filters ...string) iter.Seq2[*api.TopicStats, error] {
	return func(yield func(*api.TopicStats, error) bool) {
		err := stream(ctx, c, c.stall, func(ctx context.Context, n *node) (grpc.ServerStreamingClient[api.ListTopicsResponse], error) {
			return n.stream.ListTopics(ctx, &api.ListTopicsRequest{Filters: filters})
		}, func(page *api.ListTopicsResponse) bool {
			return !slices.ContainsFunc(page.Topics, func(t *api.TopicStats) bool { return !yield(t, nil) })
		})
		if err != nil {
			yield(nil, err)
		}
	}
}

// Explain yields the parts of the stream that a subscription would read, up to the newest message. The last response has the
// total. After an error, the loop ends. Explain returns the same errors as Subscribe.
func (c *Client) Explain(ctx context.Context, o SubscribeOptions) iter.Seq2[*api.ExplainResponse, error] {
	return func(yield func(*api.ExplainResponse, error) bool) {
		q, _, err := o.request()
		if err == nil {
			err = stream(ctx, c, c.stall, func(ctx context.Context, n *node) (grpc.ServerStreamingClient[api.ExplainResponse], error) {
				return n.stream.Explain(ctx, q)
			}, func(r *api.ExplainResponse) bool { return yield(r, nil) })
		}
		if err != nil {
			yield(nil, err)
		}
	}
}

// ReadState writes the replicated state of a node to w, for a backup, and returns the node's ID.
func (c *Client) ReadState(ctx context.Context, w io.Writer) (id string, err error) {
	var failed error // of w
	err = stream(ctx, c, stateTimeout, func(ctx context.Context, n *node) (grpc.ServerStreamingClient[api.ReadStateResponse], error) {
		return api.NewAdminClient(n.conn).ReadState(ctx, &api.ReadStateRequest{})
	}, func(r *api.ReadStateResponse) bool {
		if r.NodeId != "" {
			id = r.NodeId
		}
		_, failed = w.Write(r.Data)
		return failed == nil
	})
	if failed != nil {
		return id, failed
	}
	return id, err
}

// ReadFile writes a data file to w, for a backup. The file is identified by its SHA-256, and the caller must check
// the data against it. If a node fails, the download continues from the next node. The error is fs.ErrNotExist if no
// running node has the file.
func (c *Client) ReadFile(ctx context.Context, hash [32]byte, w io.Writer) error {
	var offset, size uint64
	var failed error // of w
	var asked, lacking []*node
	failing := false
	// A node that lacks the file isn't failing. If its backoff kept growing, a backup would wait a second for each file that
	// compaction has replaced.
	defer func() {
		for _, n := range lacking {
			c.nodes.worked(n)
		}
	}()
	err := c.tryExcept(ctx, &asked, func(ctx context.Context, n *node) error {
		asked = append(asked, n)
		err := receive(ctx, c.stall, func(ctx context.Context) (grpc.ServerStreamingClient[api.FetchFileResponse], error) {
			return api.NewAdminClient(n.conn).ReadFile(ctx, &api.FetchFileRequest{Hash: hash[:], Offset: offset})
		}, func(r *api.FetchFileResponse) bool {
			var written int
			written, failed = w.Write(r.Data)
			size, offset = r.Size, offset+uint64(written)
			return failed == nil
		})
		switch {
		case status.Code(err) == codes.NotFound:
			lacking = append(lacking, n)
			return errors.New("it doesn't have the file")
		case err == nil && failed == nil && offset < size:
			err = io.ErrUnexpectedEOF
		}
		failing = failing || err != nil && !api.Unreached(err)
		return err
	})
	switch {
	case failed != nil:
		return failed
	case len(lacking) > 0 && !failing && errors.Is(err, ErrUnavailable):
		return fmt.Errorf("no node has the file: %w", fs.ErrNotExist)
	}
	return err
}
