package procs

import "chorale/internal/ports"

// FreePorts returns n unused loopback addresses. Their ports stay reserved until this process ends.
func FreePorts(n int) ([]string, error) {
	addrs, _, err := ports.Reserve(n)
	return addrs, err
}
