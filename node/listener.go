package node

import (
	"fmt"
	"net"
	"syscall"
	"time"

	"chorale/disk"
	"chorale/node/handshake"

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
		return 0, fmt.Errorf("the open file limit is %d, but a node needs at least %d: raise it (ulimit -n, LimitNOFILE)", n, minDescriptors)
	}
	return n, nil
}

// limitListener limits the number of open connections. It closes excess connections at once, so that clients try another
// node instead of waiting. It is safe for concurrent use.
type limitListener struct {
	net.Listener
	handshake.Conns
	limit int
	log   hclog.Logger
	warn  rate.Sometimes
	gate  func() // if not nil, Accept calls it for each connection
}

func listen(address string, limit int, log hclog.Logger) (*limitListener, error) {
	l, err := net.Listen("tcp", address)
	return &limitListener{Listener: l, limit: limit, log: log, warn: rate.Sometimes{Interval: time.Minute}}, err
}

// Accept implements net.Listener. If it fails because no file descriptor is free, the servers call it again.
func (l *limitListener) Accept() (net.Conn, error) {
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
		if l.gate != nil {
			l.gate()
		}
		if conn, ok := l.Add(conn, l.limit); ok {
			return conn, nil
		}
		l.warn.Do(func() {
			l.log.Warn("too many connections: refusing new ones; to allow more, raise the open file limit", "address", l.Addr(), "connections", l.limit)
		})
	}
}
