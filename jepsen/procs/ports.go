package procs

import "chorale/internal/ports"

// FreePorts returns n unused loopback addresses. Their ports stay reserved until this process ends.
//
// Tests and benchmarks pass them to servers that they start as processes. On Linux, the reservation keeps tests in
// other processes from choosing a port while its server is down, as during a restart.
func FreePorts(n int) ([]string, error) {
	addrs, _, err := ports.Reserve(n)
	return addrs, err
}
