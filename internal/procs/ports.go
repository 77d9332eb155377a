package procs

import (
	"fmt"
	"math/rand/v2"
)

// Operating systems don't choose ports from this range by themselves, neither for outgoing connections nor for port 0.
const (
	firstPort = 10000
	lastPort  = 19999
)

// FreePorts returns n loopback addresses with consecutive ports on which nothing listens. On Linux, no other call gets one of
// these ports until this process ends, even in another process and while the node that uses the port is down.
func FreePorts(n int) (addrs []string, err error) {
	const ports = lastPort - firstPort + 1
	start := rand.IntN(ports)
	for i := 0; len(addrs) < n; i++ {
		if i == ports {
			return nil, fmt.Errorf("no %d consecutive ports between %d and %d are free", n, firstPort, lastPort)
		}
		port := firstPort + (start+i)%ports
		if port == firstPort {
			addrs = nil
		}
		addrs = append(addrs, fmt.Sprintf("127.0.0.1:%d", port))
		if reservePort(port) != nil {
			addrs = nil
		}
	}
	return addrs, nil
}
