package main

import (
	"cmp"
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// pipeState returns how many bytes wait in a pipe, and whether all its readers have closed it.
func pipeState(pipe *os.File) (unread int, closed bool, err error) {
	raw, err := pipe.SyscallConn()
	if err != nil {
		return 0, false, err
	}

	var pollErr, countErr error
	err = raw.Control(func(fd uintptr) {
		// In this order, a reader that reads the rest and then exits is no failure.
		state := []unix.PollFd{{Fd: int32(fd)}}
		if _, pollErr = unix.Poll(state, 0); errors.Is(pollErr, unix.EINTR) {
			pollErr = nil
		}
		closed = state[0].Revents&unix.POLLERR != 0

		var count uint32
		count, countErr = unix.IoctlGetUint32(int(fd), unix.TIOCINQ) // FIONREAD
		unread = int(count)
	})
	return unread, closed, cmp.Or(err, pollErr, countErr)
}
