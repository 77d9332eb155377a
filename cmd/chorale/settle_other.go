//go:build !linux

package main

// Only Linux is known to tell the writer how many bytes wait, so pipes and sockets count as empty.

func pipeState(int) (waiting, lost bool, err error)   { return false, false, nil }
func socketState(int) (waiting, lost bool, err error) { return false, false, nil }
