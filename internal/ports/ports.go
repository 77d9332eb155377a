// Package ports finds free ports for clusters in tests.
package ports

import (
	"fmt"
	"math/rand/v2"
)

// Operating systems don't assign ephemeral ports from this range. It begins after 10080, which browsers refuse.
const (
	firstPort = 10100
	lastPort  = 19999
)

// Reserve returns n loopback addresses with consecutive free ports. On Linux, the ports stay reserved until you call
// release, even while no node listens on them. No other call to Reserve, in any process, gets a reserved port.
func Reserve(n int) (addrs []string, release func(), err error) {
	var reserved []func()
	release = func() {
		for _, free := range reserved {
			free()
		}
		reserved = nil
	}

	const ports = lastPort - firstPort + 1
	start := rand.IntN(ports)
	for i := 0; len(addrs) < n; i++ {
		if i == ports {
			release()
			return nil, nil, fmt.Errorf("no %d consecutive ports between %d and %d are free", n, firstPort, lastPort)
		}

		port := firstPort + (start+i)%ports
		free, err := reservePort(port)
		if err != nil || port == firstPort { // a busy port or the wrap-around ends the consecutive run: start again
			release()
			addrs = nil
		}
		if err == nil {
			reserved = append(reserved, free)
			addrs = append(addrs, fmt.Sprintf("127.0.0.1:%d", port))
		}
	}
	return addrs, release, nil
}
