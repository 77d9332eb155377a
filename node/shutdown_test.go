package node

import (
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/consensus/raftlog"
	"chorale/node/replica/datadir"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// patience is long enough for a busy machine.
const patience = time.Minute

// alone configures a single-node cluster on free ports.
func alone(t *testing.T) Config {
	const free = "127.0.0.1:0"
	c := Dev{Nodes: 1, Dir: t.TempDir(), LogOutput: io.Discard}.Configs()[0]
	c.API, c.HTTP, c.Raft, c.Gossip = free, free, free, free
	return c
}

func wantError(t *testing.T, err error, parts ...string) {
	t.Helper()
	for _, p := range parts {
		if err == nil || !strings.Contains(err.Error(), p) {
			t.Errorf("the error %v does not say %q", err, p)
		}
	}
}

// TestShutdownTimeout checks that a hanging shutdown ends in time, and that the error names the cause.
func TestShutdownTimeout(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	p := &process{config: alone(t), ctx: ctx, after: time.After}
	p.log = p.config.logger(newLogFilter())
	p.config.ShutdownTimeout = 10 * time.Millisecond
	p.stopStep.Store("a disk that hangs")
	cancel()
	wantError(t, p.await(nil), "within 10ms", "--shutdown-timeout", "a disk that hangs")
}

// TestFailedNodeExitsDespiteHangingCall has a gRPC handler that never returns, like one that reads from a hanging disk.
// The node must end all the same, so that its supervisor restarts it, and must say why. If the failure forbids it to
// run again, it must have saved that.
func TestFailedNodeExitsDespiteHangingCall(t *testing.T) {
	t.Parallel()
	c := alone(t)
	c.ShutdownTimeout, c.ConnectionBytes = patience, 64<<20
	p := newProcess(c)
	timeUp := make(chan time.Time, 1) // the test decides when ShutdownTimeout has passed
	p.after = func(time.Duration) <-chan time.Time { return timeUp }

	hanging, release, closed := make(chan struct{}), make(chan struct{}), make(chan struct{})
	hang := func(any, context.Context, func(any) error, grpc.UnaryServerInterceptor) (any, error) {
		close(hanging)
		<-release
		return nil, errors.New("released")
	}
	p.config.Listening = func() {
		methods := []grpc.MethodDesc{{MethodName: "Hang", Handler: hang}}
		p.server.RegisterService(&grpc.ServiceDesc{ServiceName: "Test", Methods: methods}, nil)
		p.closers = slices.Insert(p.closers, 0, func() error { close(closed); return nil }) // it runs last
	}
	defer func() { close(release); p.stop(); <-closed }()

	ready, ended := make(chan Addresses, 1), make(chan error, 1)
	p.config.Serving = func(a Addresses) { ready <- a }
	go func() { ended <- p.live(t.Context(), p.openAndRun) }()
	conn := must.Get(grpc.NewClient("passthrough:///"+(<-ready).API,
		append(api.DialOptions(), grpc.WithTransportCredentials(insecure.NewCredentials()))...))
	defer conn.Close()
	go conn.Invoke(t.Context(), "/Test/Hang", &api.GetStatusRequest{}, &api.GetStatusResponse{})
	<-hanging

	const step = "clients to receive their last responses"
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	p.replica.Fail(raftlog.ErrForked)
	if !wait.Until(ctx, time.Millisecond, func() bool { return p.stopStep.Load() == step }) {
		t.Fatalf("the shutdown waits for %s", p.stopStep.Load())
	}

	timeUp <- time.Now()
	select {
	case err := <-ended:
		wantError(t, err, "--shutdown-timeout", raftlog.ErrForked.Error(), step)
	case <-ctx.Done():
		t.Error("the node keeps running")
	}
	if datadir.CheckRefusal(c.Dir) == nil {
		t.Error("the node would run again after a restart, although its log has forked")
	}
}
