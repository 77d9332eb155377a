//go:build !linux

package procs

import "net"

// reservePort only checks that the port is free now. Another process may still take it.
func reservePort(port int) error {
	l, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: port})
	if err != nil {
		return err
	}
	return l.Close()
}
