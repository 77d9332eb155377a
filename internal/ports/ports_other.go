//go:build !linux

package ports

import "net"

// reservePort only checks that the port is free now. Another process may still take it.
// Reserve calls it to find ports for a test cluster. Only on Linux is the port held, so here free has nothing to do.
func reservePort(port int) (free func(), err error) {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port})
	if err != nil {
		return nil, err
	}
	return func() {}, l.Close()
}
