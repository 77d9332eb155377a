package node

import (
	"bytes"
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"

	"chorale/node/admission/budget"

	"github.com/hashicorp/go-hclog"
)

func start(t *testing.T, limit int) (*countingListener, *bytes.Buffer) {
	t.Helper()
	log := new(bytes.Buffer)
	logger := hclog.New(&hclog.LoggerOptions{Output: log})
	l, err := listen("127.0.0.1:0", budget.New(budget.Limits{Bytes: 1 << 30, Connections: limit, Processors: 1}, logger),
		logger)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.CloseAll(); l.Close() })
	return l, log
}

func listenDial(t *testing.T, l *countingListener) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// TestConnectionLimit checks that newcomers displace the oldest unauthenticated connections, and that this is logged
// once.
func TestConnectionLimit(t *testing.T) {
	l, log := start(t, 2)
	var callers []net.Conn
	for range 5 {
		callers = append(callers, listenDial(t, l))
		if _, err := l.Accept(); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range callers[:3] {
		if _, err := c.Read(make([]byte, 1)); err == nil {
			t.Error("a connection too many was served")
		}
	}
	if n := strings.Count(log.String(), "closing connections"); n != 1 {
		t.Errorf("%d lines about it:\n%s", n, log)
	}
}

// TestCloseAll checks that CloseAll closes a silent connection.
func TestCloseAll(t *testing.T) {
	l, _ := start(t, 2)
	listenDial(t, l)
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	read := make(chan error)
	go func() {
		_, err := io.ReadAll(c)
		read <- err
	}()
	l.CloseAll()
	if err := <-read; !errors.Is(err, net.ErrClosed) {
		t.Error(err)
	}
}

type failing struct {
	net.Listener
	errs []error
}

func (f *failing) Accept() (net.Conn, error) {
	err := f.errs[0]
	f.errs = f.errs[1:]
	return nil, err
}

// TestShortage checks that a shortage of file descriptors is logged once.
func TestShortage(t *testing.T) {
	l, log := start(t, 2)
	l.Listener = &failing{l.Listener, []error{syscall.EMFILE, syscall.EMFILE, syscall.ENFILE}}
	for range 3 {
		if _, err := l.Accept(); err == nil {
			t.Fatal("accepted")
		}
	}
	if n := strings.Count(log.String(), "no file descriptor is free"); n != 1 {
		t.Errorf("%d lines about it:\n%s", n, log)
	}
}
