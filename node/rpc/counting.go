package rpc

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/topic"
	"chorale/node/budget"
	"chorale/node/replica"
	"chorale/node/service/quota"
	"chorale/node/transport/handshake"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"
)

// This file tells package budget who makes each call, and what the call holds and costs.

const (
	// A set of filters holds about this much memory for each filter and level.
	filterBytes, levelBytes = 512, 64
	// levelCost is the processor time for one level of a filter. A read parses its filters up to three times.
	levelCost = 5 * time.Microsecond
	// freeLevels is how many levels a read may have without paying. So an ordinary subscription never waits for processor time.
	freeLevels = 64
	// reportCost is the processor time for a call that describes the node or the cluster.
	reportCost = 5 * time.Millisecond
	// listedTopicBytes is the memory for one topic of a listing.
	listedTopicBytes = 64
	// publishStreamBytes is the memory for the queue of a publish stream, and for its second goroutine.
	publishStreamBytes = 8*maxPending + 8<<10
)

// resultBytes estimates the memory of a result that waits to be sent.
func resultBytes(r *api.PublishResponse) int64 {
	return int64((3+len(r.Outcomes))*listEntryBytes + len(r.Error.GetMessage()))
}

// transportOptions returns the options that make a gRPC server count its calls.
func (s *Server) transportOptions() []grpc.ServerOption {
	inner := s.Credentials
	if inner == nil {
		inner = insecure.NewCredentials()
	}
	begin := func(ctx context.Context, call *tap.Info) (context.Context, error) {
		return budget.Begin(ctx, call.Header, methods[call.FullMethodName].audience == everyone)
	}
	return []grpc.ServerOption{grpc.Creds(budget.Credentials(inner)), grpc.InTapHandle(begin)}
}

// identify makes the caller the owner of the call and its connection. A program that only borrows a node's certificate sends
// no Hello, and counts as an operator.
func (s *Server) identify(ctx context.Context, c caller) {
	switch call := budget.From(ctx); {
	case call == nil:
	case c.node && handshake.HasHello(ctx):
		call.Identify(nil)
	default:
		team := s.policy().Team(c.Token)
		call.Identify(&budget.Owner{
			Team: uint64(team.ID), Token: uint64(c.ID), Name: c.who, Operator: team.Operator(),
			Valid: func() bool { return c.Token == access.Root || s.checkValid(s.policy(), c.Token) == nil },
		})
	}
}

// overhead returns the processor time that a method costs its team. Methods that move messages are free, because quotas apply
// to them.
func overhead(method string) time.Duration {
	switch method {
	case api.Stream_Publish_FullMethodName, api.Stream_Subscribe_FullMethodName, api.Messages_Send_FullMethodName,
		api.Messages_Read_FullMethodName, api.Messages_GetLatest_FullMethodName:
		return 0
	case metricsPage, api.Admin_GetOverview_FullMethodName, api.Admin_ListSubscriptions_FullMethodName:
		return reportCost
	}
	return budget.CallCost
}

// awaitStart waits until a call may begin its work.
func awaitStart(ctx context.Context, method string) error {
	if cost := overhead(method); cost > 0 {
		return awaitWork(ctx, cost)
	}
	return awaitBudget(ctx, budget.From(ctx).Start)
}

// awaitWork waits until the caller's team can pay for processor time.
func awaitWork(ctx context.Context, cost time.Duration) error {
	return awaitBudget(ctx, func(held context.Context) error { return budget.From(ctx).Work(held, cost) })
}

// awaitBudget calls await, and refuses the call like a quota if that takes long. Otherwise the client would take the silence for
// an outage.
func awaitBudget(ctx context.Context, await func(context.Context) error) error {
	held, cancel := context.WithTimeout(ctx, quota.LongHold)
	defer cancel()
	if await(held) == nil || ctx.Err() != nil {
		return ctx.Err()
	}
	return &quota.Throttled{
		Text: "your team's calls and filters use up its share of this node: slow down", RetryAfter: time.Second,
	}
}

// counted is a message on its way through boundedCodec, which reports its memory to the call.
type counted struct {
	call    *budget.Call
	message any
	bytes   atomic.Int64 // of the last request
}

// runCounted runs the handler of a gRPC call. The handler must decode its requests through the argument.
func runCounted(ctx context.Context, handle func(in *counted) error) error {
	in := &counted{call: budget.From(ctx)}
	if !in.call.Enter() {
		return status.FromContextError(context.Canceled).Err()
	}
	defer in.call.Leave()
	err := handle(in)
	switch status.Code(err) {
	case codes.OK, codes.NotFound, codes.Unavailable: // a result, or not the caller's fault
	case codes.ResourceExhausted:
		in.call.Throttled(int(in.bytes.Load()))
	default:
		in.call.Refused(int(in.bytes.Load()))
	}
	return err
}

// receive decodes the next request into m.
func (c *counted) receive(decode func(any) error, m any) error {
	c.call.Processed()
	c.message = m
	defer func() { c.message = nil }()
	return decode(c)
}

// countStream is the outermost interceptor of streams.
func countStream(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	return runCounted(stream.Context(), func(in *counted) error {
		c := &countedStream{ServerStream: stream, in: in, out: counted{call: in.call}}
		c.reflection = strings.HasPrefix(info.FullMethod, "/grpc.reflection.")
		return handle(srv, c)
	})
}

type countedStream struct {
	grpc.ServerStream
	in  *counted
	out counted
	// reflection is true if the stream describes the API. No quota applies to it, so each response counts as overhead.
	reflection bool
}

func (c *countedStream) RecvMsg(m any) error { return c.in.receive(c.ServerStream.RecvMsg, m) }

func (c *countedStream) SendMsg(m any) error {
	if c.reflection {
		if err := awaitWork(c.Context(), reportCost); err != nil {
			return err
		}
	}
	switch r, _ := m.(*api.PublishResponse); r.GetError().GetKind() {
	case api.PublishError_THROTTLED:
		c.in.call.Throttled(int(c.in.bytes.Load()))
	case api.PublishError_INVALID, api.PublishError_DENIED:
		c.in.call.Refused(int(c.in.bytes.Load()))
	}
	c.out.message = m
	defer func() { c.out.message = nil }()
	return c.ServerStream.SendMsg(&c.out)
}

// checkFilters checks the syntax of filters and the caller's rights, without building their set. It first waits until the
// caller's team can pay for a large set, and then counts the memory that the set will take.
func checkFilters(ctx context.Context, filters []string) error {
	token, call := callerOf(ctx).Token, budget.From(ctx)
	if err := topic.CheckFilters(filters[:min(1, len(filters))]...); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	if err := token.CheckSubscribe(filters[0]); err != nil { // most refusals need no wait
		return err
	}
	levels := topic.CountLevels(filters...)
	if levels > freeLevels {
		if err := awaitWork(ctx, time.Duration(levels)*levelCost); err != nil {
			return err
		}
	}
	if err := topic.CheckFilters(filters...); err != nil {
		return fmt.Errorf("%w: %w", replica.ErrInvalid, err)
	}
	if err := token.CheckSubscribe(filters[1:]...); err != nil {
		return err
	}
	return call.Hold(int64(len(filters)*filterBytes + levels*levelBytes))
}

// awaitRoom waits until the team has room for another response. It keeps the client waiting with positions.
func (d *delivery) awaitRoom(ctx context.Context) error {
	if d.call.TryReserve() {
		return nil
	}
	d.slot.release()
	d.slot = nil
	d.progress.Begin(api.SubscriptionStatus_SENDING)
	for {
		untilDue, cancel := context.WithDeadline(ctx, d.due)
		err := d.call.Reserve(untilDue)
		cancel()
		if err == nil || ctx.Err() != nil {
			return ctx.Err()
		}
		if err := d.keepAlive(); err != nil {
			return err
		}
	}
}

// budgetCollector reports the use of the budget.
type budgetCollector struct{ *budget.Budget }

func (c budgetCollector) Describe(out chan<- *prometheus.Desc) { prometheus.DescribeByCollect(c, out) }

func (c budgetCollector) Collect(out chan<- prometheus.Metric) {
	s := c.Status()
	emit := func(kind prometheus.ValueType, name, help string, value float64, labels prometheus.Labels) {
		out <- prometheus.MustNewConstMetric(prometheus.NewDesc(namespace+"_"+name, help, nil, labels), kind, value)
	}
	gauge := func(name, help string, value int64) { emit(prometheus.GaugeValue, name, help, float64(value), nil) }
	gauge("connections", "Open connections of clients and strangers. Those of other nodes don't count.", int64(s.Open))
	gauge("connections_limit", "How many connections the open file limit allows.", int64(s.Connections))
	gauge("connections_of_strangers", "Open connections that haven't shown valid credentials.", int64(s.OpenStrangers))
	gauge("connection_calls", "Calls and HTTP requests that are running, or whose responses aren't sent yet.", int64(s.Calls))
	gauge("connection_memory_bytes", "Estimated memory that the connections of clients and strangers hold.", s.HeldBytes)
	gauge("connection_memory_limit_bytes", "The limit of chorale_connection_memory_bytes; see --connection-memory.", s.Bytes)
	gauge("connection_unsent_bytes", "Memory for responses that wait for clients to read them.", s.UnsentBytes)
	gauge("connection_unread_bytes", "Memory for requests that are arriving, or that wait for their handlers.", s.UnreadBytes)
	emit(prometheus.CounterValue, "connection_wait_seconds_total",
		"Time that connections and calls have waited because their owners had used up their share of memory or processor time.", s.Waited.Seconds(), nil)
	for reason, n := range s.Closed {
		emit(prometheus.CounterValue, "connections_closed_total",
			"Connections that this node closed to protect itself, by reason: memory, descriptors, stalled, revoked, busy or oversized.",
			float64(n), prometheus.Labels{"reason": string(reason)})
	}
}
