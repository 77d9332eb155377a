package procs

import "syscall"

// reservePort binds a socket to the port and never closes it, so a second call for the port fails. SO_REUSEADDR still lets
// a node listen there, because this socket doesn't. The option is set after bind, which would otherwise succeed twice.
func reservePort(port int) error {
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	if err := syscall.Bind(fd, &syscall.SockaddrInet4{Port: port}); err != nil {
		syscall.Close(fd)
		return err
	}
	return syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
}
