package procs

import (
	"fmt"
	"math/rand/v2"
)

// Operating systems don't assign ephemeral ports from this range.
const (
	firstPort = 10000
	lastPort  = 19999
)

// FreePorts returns n loopback addresses with consecutive free ports. On Linux, the ports stay reserved until this
// process ends, even while no node listens on them. No other call to FreePorts, in any process, gets a reserved port.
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
