package ports

import "syscall"

// reservePort binds a socket to the port and keeps it open, so a second call for the same port fails. A node
// can still listen on the port, because this socket has SO_REUSEADDR and doesn't listen. The option is set after the
// bind. If it were set earlier, the second call would succeed too.
//
// So tests that run in parallel can't take the port of a node that is down for a restart.
func reservePort(port int) (free func(), err error) {
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}

	if err = syscall.Bind(fd, &syscall.SockaddrInet4{Port: port}); err == nil {
		err = syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)
	}
	if err != nil {
		syscall.Close(fd)
		return nil, err
	}
	return func() { syscall.Close(fd) }, nil
}
