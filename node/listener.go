package node

import (
	"cmp"
	"fmt"
	"net"
	"runtime"
	"runtime/debug"
	"syscall"
	"time"

	"chorale/internal/disk"
	"chorale/node/budget"
	"chorale/node/transport/handshake"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/hashicorp/go-hclog"
	"golang.org/x/time/rate"
)

// A node refuses to start if its open file limit is below minDescriptors.
const minDescriptors = 64

// unknownMemoryBytes stands in for the memory of a machine that has more, or that doesn't say.
const unknownMemoryBytes = 64 << 30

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

// connectionMemory returns the default of Config.ConnectionBytes: a third of the memory that the tip leaves. The memory
// is the lowest of the limits that are known.
func connectionMemory(tip int64, memory ...memlimit.Provider) int64 {
	have := uint64(unknownMemoryBytes)
	for _, provider := range memory {
		if limit, err := provider(); err == nil && limit > 0 {
			have = min(have, limit)
		}
	}
	return max((int64(have)-tip)/3, minConnectionBytes)
}

// heapLimit is a memlimit.Provider for GOMEMLIMIT, or for what the program has set in its place.
func heapLimit() (uint64, error) { return uint64(debug.SetMemoryLimit(-1)), nil }

// newBudget returns the budget of all listeners. They get three quarters of the descriptors. The rest is for data files
// and outgoing connections.
func (c Config) newBudget(log hclog.Logger) (*budget.Budget, error) {
	descriptors, err := descriptorLimit()
	if err != nil {
		return nil, err
	}
	bytes := cmp.Or(c.ConnectionBytes, connectionMemory(c.TipBytes, heapLimit, memlimit.FromCgroup, memlimit.FromSystem))
	return budget.New(budget.Limits{
		Bytes: bytes, Connections: descriptors / 4 * 3, Processors: runtime.GOMAXPROCS(0),
	}, log), nil
}

// countingListener adds its connections to a budget. It is safe for concurrent use.
type countingListener struct {
	net.Listener
	handshake.Conns
	budget *budget.Budget
	log    hclog.Logger
	warn   rate.Sometimes
	gate   func() // if not nil, Accept calls it for each connection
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
				l.log.Warn("no file descriptor is free: new connections wait", "address", l.Addr(), "error", err)
			})
		}
		if err != nil {
			return nil, err
		}
		if l.gate != nil && !l.budget.Flooded() { // in a flood, the budget's queue is fairer than the kernel's backlog
			l.gate()
		}
		if conn, ok := l.Add(l.budget.Add(conn)); ok {
			return conn, nil
		}
	}
}
