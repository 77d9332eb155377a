package node

import (
	"context"
	"fmt"
	"net"
	"runtime"
	"syscall"
	"time"

	"chorale/internal/disk"
	"chorale/node/admission"
	"chorale/node/admission/budget"
	"chorale/node/transport/handshake"

	"github.com/hashicorp/go-hclog"
	"golang.org/x/time/rate"
)

// A node refuses to start if its open file limit is below minDescriptors.
const minDescriptors = 64

// descriptorLimit returns how many files and connections the process may open.
func descriptorLimit() (int, error) {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		return 0, fmt.Errorf("read the open file limit: %w", err)
	}

	n := int(min(files.Cur, 1<<20))
	if n < minDescriptors {
		return 0, fmt.Errorf("the open file limit is %d, but a node needs at least %d: raise it (ulimit -n, LimitNOFILE)",
			n, minDescriptors)
	}
	return n, nil
}

// newBudget returns the budget of all listeners. They get three quarters of the descriptors. The rest is for data files
// and outgoing connections.
func (c Config) newBudget(log hclog.Logger) (*budget.Budget, error) {
	descriptors, err := descriptorLimit()
	if err != nil {
		return nil, err
	}
	return budget.New(budget.Limits{
		Bytes: c.ConnectionBytes, Connections: descriptors / 4 * 3, Processors: runtime.GOMAXPROCS(0),
	}, log), nil
}

// countingListener adds its connections to a budget, which limits the memory and the file descriptors of all
// connections together. It is safe for concurrent use.
type countingListener struct {
	net.Listener
	handshake.Conns
	budget *budget.Budget
	log    hclog.Logger
	warn   rate.Sometimes
	// admission, if not nil, must admit each connection. This is backpressure: while the processors are busy, further
	// connections wait in the kernel's backlog.
	admission *admission.Queue
}

func listen(address string, b *budget.Budget, log hclog.Logger) (*countingListener, error) {
	l, err := net.Listen("tcp", address)
	return &countingListener{Listener: l, budget: b, log: log, warn: rate.Sometimes{Interval: time.Minute}}, err
}

// Accept implements net.Listener. If it fails because no file descriptor is free, the servers call it again.
func (l *countingListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if disk.TooManyOpen(err) {
			l.warn.Do(func() {
				l.log.Warn("no file descriptor is free: new connections wait until others close. Raise the open file limit "+
					"(ulimit -n, LimitNOFILE)", "address", l.Addr(), "error", err)
			})
		}
		if err != nil {
			return nil, err
		}

		// In a flood of unauthenticated callers, the budget's queue is fairer than the kernel's backlog.
		if l.admission != nil && !l.budget.Flooded() {
			_ = l.admission.NewTask(admission.Start, admission.Listeners).Acquire(context.Background()) // can't fail
		}

		// Add fails after CloseAll, when the node stops. It has then closed the connection.
		if conn, ok := l.Add(l.budget.Add(conn)); ok {
			return conn, nil
		}
	}
}
