//go:build !linux

package main

import "os"

// pipeState reports an empty pipe. Only Linux is known to tell the writer how many bytes wait.
func pipeState(*os.File) (unread int, closed bool, err error) { return 0, false, nil }
