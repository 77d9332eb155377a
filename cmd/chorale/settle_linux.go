package main

import (
	"cmp"
	"errors"

	"golang.org/x/sys/unix"
)

// pipeState is the state of a pipe for awaitReader.
func pipeState(fd int) (waiting, lost bool, err error) {
	// In this order, a reader that reads the rest and then exits is no failure.
	closed, pollErr := hasError(fd)
	unread, err := unix.IoctlGetUint32(fd, unix.TIOCINQ) // FIONREAD
	return unread > 0, closed && unread > 0, cmp.Or(pollErr, err)
}

// socketState is the state of a socket for awaitReader. Only a Unix socket knows what its reader has read.
func socketState(fd int) (waiting, lost bool, err error) {
	if domain, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN); err != nil || domain != unix.AF_UNIX {
		return false, false, err
	}

	// If the reader closes with unread bytes, Linux sets ECONNRESET and then discards them. So the count comes first.
	unread, err := unix.IoctlGetUint32(fd, unix.SIOCOUTQ)
	reset, pollErr := hasError(fd)
	return unread > 0, reset, cmp.Or(err, pollErr)
}

// hasError reports whether poll returns POLLERR.
func hasError(fd int) (bool, error) {
	for {
		state := []unix.PollFd{{Fd: int32(fd)}}
		if _, err := unix.Poll(state, 0); !errors.Is(err, unix.EINTR) {
			return state[0].Revents&unix.POLLERR != 0, err
		}
	}
}
