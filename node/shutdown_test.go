package node

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/consensus/raftlog"
	"chorale/node/replica/datadir"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health/grpc_health_v1"
)

// TestStopDespiteClients checks that silent connections, unfinished handshakes and open calls don't block the shutdown.
func TestStopDespiteClients(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	c.ShutdownTimeout = patience
	a, stop := boot(t, c)
	publish(t, dial(t, a.API), "a", "x")
	for _, address := range []string{a.API, a.HTTP, a.Raft, a.Gossip} {
		for _, says := range []string{"", "P", "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "GET /metrics HTTP/1.1\r\n"} {
			conn, err := net.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if _, err := conn.Write([]byte(says)); err != nil {
				t.Fatal(err)
			}
		}
	}

	// No timeout ends this call, so the node reaches its ShutdownTimeout unless it closes the connections itself.
	health := grpc_health_v1.NewHealthClient(conn(t, a.API))
	watch := must.Get(health.Watch(t.Context(), &grpc_health_v1.HealthCheckRequest{}))
	must.Get(watch.Recv())

	if err := stop(); err != nil {
		t.Error(err)
	}
}

// TestShutdownTimeout checks that a hanging shutdown ends in time, and that the error names the cause.
func TestShutdownTimeout(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	p := &process{config: single(t, t.TempDir()), ctx: ctx, after: time.After}
	p.log = p.config.logger(newLogFilter())
	p.config.ShutdownTimeout = 10 * time.Millisecond
	p.stopStep.Store("a disk that hangs")
	cancel()
	if err := p.await(nil); err == nil {
		t.Error("no error")
	} else {
		wants(t, err.Error(), "within 10ms", "--shutdown-timeout", "a disk that hangs")
	}
}

// TestFailedNodeExitsDespiteHangingCall has a gRPC handler that never returns, like one that reads from a hanging disk.
// The node must end all the same, so that its supervisor restarts it, and must say why. If the failure forbids it to
// run again, it must have saved that.
func TestFailedNodeExitsDespiteHangingCall(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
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
	go conn(t, (<-ready).API).Invoke(t.Context(), "/Test/Hang", &api.GetStatusRequest{}, &api.GetStatusResponse{})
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
		wants(t, err.Error(), "--shutdown-timeout", raftlog.ErrForked.Error(), step)
	case <-ctx.Done():
		t.Error("the node keeps running")
	}
	if datadir.CheckRefusal(c.Dir) == nil {
		t.Error("the node would run again after a restart, although its log has forked")
	}
}
