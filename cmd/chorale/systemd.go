package main

import (
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// startWait is how long "systemctl start" waits for a node that doesn't listen yet. A node can wait much longer for
// disk space or for its host name. That must not hold up the boot of the machine, or make systemd kill the node.
const startWait = 30 * time.Second

// notifySystemd returns a function that tells systemd that the node has started. The function runs by itself after
// wait. It does nothing if it has run before, or if the process isn't a service of Type=notify.
//
// Started doesn't mean ready: the first node of a cluster isn't ready until the others have started too.
func notifySystemd(log io.Writer, wait time.Duration) (started func()) {
	socket := os.Getenv("NOTIFY_SOCKET")
	if socket == "" {
		return func() {}
	}

	started = sync.OnceFunc(func() {
		conn, err := net.Dial("unixgram", socket)
		if err == nil {
			defer conn.Close()
			_, err = io.WriteString(conn, "READY=1")
		}
		if err != nil {
			fmt.Fprintf(log, "chorale: can't tell systemd that the node has started: %v\n", err)
		}
	})

	time.AfterFunc(wait, started)
	return started
}
