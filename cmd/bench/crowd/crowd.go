// Package crowd is a drill for a mass restart. Many clients connect at once, recover their part of a history, and stay
// subscribed while publishing goes on. Each client compares every message with what was published.
// A busy crowd has no history. It catches up with new messages, of which it gets many; see Shapes.
// A crowd of services reads large parts of a history slowly, and ends after a fixed time; see Services.
package crowd

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"strings"
	"sync"
	"syscall"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/wait"
)

// Options describe a drill.
type Options struct {
	// Parts has what each client recovers, so its length is the size of the crowd.
	Parts []Part
	// Shape, if not nil, makes it a busy crowd, and replaces Parts and Rate.
	Shape *Shape
	// Services, if not nil, makes it a crowd of services, and replaces Parts. They don't read the new messages.
	Services  *Services
	Transport Transport

	// Prefix is the subtree for new messages. The drill writes nowhere else.
	Prefix string
	Rate   int // new messages per second, for all clients together; may be 0
	Size   int // of their payloads

	// Baseline is how long latencies are measured before the crowd starts.
	Baseline time.Duration
	// Timeout is how long the crowd has to receive everything.
	Timeout time.Duration

	// Probe runs the publisher and the subscriber that measure latencies. It must call ServeProbe with these streams.
	// Subprocess does that in a second process.
	Probe func(ctx context.Context, in io.Reader, out io.Writer) error
	// Progress gets the number of live clients whenever it grows, and the time since the start. Calls don't overlap.
	Progress func(live int, elapsed time.Duration)
}

// Run runs a drill. It uses c to create topics and to count elections. Clients that fail don't end the drill; see
// Report.Err.
func Run(ctx context.Context, c *client.Client, o Options) (*Report, error) {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)

	stream, err := prepareStream(ctx, c, o)
	if err != nil {
		return nil, fmt.Errorf("create the topics: %w", err)
	}
	crowd := newCrowd(o, stream)

	termBefore := raftTerm(ctx, c)
	// The probe publishes the new messages. startProbe returns when it has measured the baseline.
	probe, err := startProbe(ctx, o.Probe, stream, abort)
	if err != nil {
		return nil, err
	}

	limited, cancel := context.WithTimeoutCause(ctx, o.Timeout, fmt.Errorf("not done after %v", o.Timeout))
	defer cancel()
	crowd.recover(limited)

	// The probe now publishes an end marker for each subtree, at which its clients stop.
	latencies, err := probe.finish()
	report := crowd.finish()
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if err != nil {
		return nil, err
	}

	report.Latencies = latencies
	if termAfter := raftTerm(ctx, c); termBefore > 0 && termAfter >= termBefore {
		report.Elections = new(termAfter - termBefore)
	}
	return report, nil
}

// prepareStream describes the new messages. For a busy crowd, it also creates their topics.
func prepareStream(ctx context.Context, c *client.Client, o Options) (s liveStream, err error) {
	s = liveStream{Baseline: o.Baseline, Busy: o.Shape != nil}
	if s.Busy {
		// These topics are many, so all drills use the same ones. Each skips the messages of the earlier drills.
		s.Stream = Stream{Shape: *o.Shape, Root: fmt.Sprintf("%s/busy/%d", o.Prefix, o.Shape.Subtrees), Size: o.Size}
		s.After, err = s.createTopics(ctx, c)
		return s, err
	}

	// Each drill has a new topic for each client, so that it doesn't add to what the next one recovers.
	n := len(o.Parts)
	if o.Services != nil {
		n = o.Services.Clients
	}
	shape := Shape{Clients: n, Rate: o.Rate, Topics: n, Subtrees: n}
	s.Stream = Stream{Shape: shape, Root: o.Prefix + "/live/" + randomID(), Size: o.Size}
	return s, nil
}

// crowd is the clients of a drill.
type crowd interface {
	// recover starts the clients, and returns when the time that the probe must measure is over.
	recover(ctx context.Context)
	// finish waits until all clients have ended.
	finish() *Report
}

func newCrowd(o Options, stream liveStream) crowd {
	if o.Services != nil {
		return &serviceCrowd{Options: o}
	}
	if stream.Busy {
		o.Parts = make([]Part, stream.Clients)
	}
	return &liveCrowd{Options: o, stream: &schedule{liveStream: stream, topics: stream.names()}}
}

// serviceCrowd is a crowd whose clients end by themselves.
type serviceCrowd struct {
	Options
	report *Report
}

func (c *serviceCrowd) recover(ctx context.Context) {
	c.report = c.Services.Run(ctx, func(ctx context.Context, s *Service) error { return s.Follow(ctx, c.Transport) })
}

func (c *serviceCrowd) finish() *Report { return c.report }

// liveCrowd is a crowd whose clients become live, and stay subscribed until the probe's end markers.
type liveCrowd struct {
	Options
	stream *schedule

	begun      time.Time
	recovering sync.WaitGroup // the clients that are neither live nor have failed
	running    sync.WaitGroup

	mu        sync.Mutex      // guards the following fields while clients run
	liveAfter []time.Duration // in ascending order
	messages  int
	retries   int
	errors    []string
}

// recover starts all clients at the same moment, unless the shape spreads them.
func (c *liveCrowd) recover(ctx context.Context) {
	c.stream.begun = time.Now().Add(-c.stream.crowdStart())

	gate := make(chan struct{})
	c.recovering.Add(len(c.Parts))
	for i := range c.Parts {
		c.running.Go(func() {
			<-gate
			wait.Sleep(ctx, time.Duration(i)*c.stream.Spread)
			c.runClient(ctx, i)
		})
	}

	c.begun = time.Now()
	close(gate)
	c.recovering.Wait()
}

func (c *liveCrowd) finish() *Report {
	c.running.Wait()
	return c.report()
}

func (c *liveCrowd) runClient(ctx context.Context, i int) {
	m := &member{index: i, part: c.Parts[i], stream: c.stream, onLive: c.countLive}
	retries, err := c.Transport.follow(ctx, i, m)
	if err != nil && ctx.Err() != nil {
		err = fmt.Errorf("%w, with %d of %d old messages and %d new ones",
			context.Cause(ctx), m.oldMessages, m.part.Messages, m.newMessages)
	}
	if !m.live {
		c.recovering.Done()
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.messages += m.oldMessages + m.newMessages
	c.retries += retries
	if err != nil {
		filters, _ := m.subscription()
		c.errors = append(c.errors, fmt.Sprintf("client %d (%s): %v", i, filters[0], err))
	}
}

func (c *liveCrowd) countLive() {
	c.mu.Lock()
	defer c.mu.Unlock()

	elapsed := time.Since(c.begun)
	c.liveAfter = append(c.liveAfter, elapsed)
	c.Progress(len(c.liveAfter), elapsed)
	c.recovering.Done()
}

// raftTerm returns a number that each election raises, or 0 if the cluster doesn't tell it.
func raftTerm(ctx context.Context, c *client.Client) uint64 {
	status, _ := admin.New(c).Status(ctx, "")
	return status.GetRaftTerm()
}

func randomID() string { return strings.ToLower(rand.Text()[:8]) }

// MaxConnections returns how many connections the limit of open files leaves for a crowd in this process. Go has
// already raised the soft limit to the hard one. A Go client may connect to each node if others are slow.
func MaxConnections() (int, error) {
	const otherFiles = 32

	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return 0, fmt.Errorf("read the limit of open files: %w", err)
	}
	return int(min(limit.Cur, 1<<30)) - otherFiles, nil
}
