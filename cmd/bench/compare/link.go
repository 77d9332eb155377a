package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"syscall"

	"github.com/prometheus/procfs"
)

// This file imitates a network link between servers and their clients. The whole comparison moves into a network
// namespace of its own. It can then count and limit the bytes on the loopback interface, without affecting any other
// program. The limit adds no latency to an idle link, and both directions share it.

// outerNamespaceVariable tells a comparison in which network namespace its parent runs.
const outerNamespaceVariable = "COMPARE_OUTER_NAMESPACE"

func currentNamespace() (string, error) { return os.Readlink("/proc/self/ns/net") }

// inOwnNamespace reports whether rerunInOwnNamespace has started this process.
func inOwnNamespace() bool {
	outer := os.Getenv(outerNamespaceVariable)
	current, err := currentNamespace()
	return err == nil && outer != "" && outer != current
}

// rerunInOwnNamespace runs the comparison in a subprocess, which can't download anything.
func rerunInOwnNamespace(args []string) error {
	self, errSelf := os.Executable()
	outer, errOuter := currentNamespace()
	if err := errors.Join(errSelf, errOuter); err != nil {
		return err
	}

	cmd := exec.Command(self, args...)
	cmd.Env = append(os.Environ(), outerNamespaceVariable+"="+outer)
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	err := cmd.Run()
	if errors.Is(err, fs.ErrPermission) {
		return fmt.Errorf("create a network namespace for -link: %w: "+
			"run as root (in a container, with CAP_SYS_ADMIN and CAP_NET_ADMIN), or leave out -link", err)
	}
	return err
}

// prepareLink brings up the namespace's interface. It also finds out before a long load whether a limit works.
func prepareLink(megabits int) error {
	if err := changeNetwork("ip", "link", "set", "lo", "up"); err != nil {
		return err
	}
	return whileLinkIsLimited(megabits, func() error { return nil })
}

// whileLinkIsLimited calls measure, and meanwhile allows so many megabits per second. 0 is no limit.
func whileLinkIsLimited(megabits int, measure func() error) error {
	if megabits == 0 {
		return measure()
	}

	err := changeNetwork("tc", "qdisc", "add", "dev", "lo", "root",
		"tbf", "rate", fmt.Sprint(megabits, "mbit"), "burst", "256kb", "latency", "20ms")
	if err != nil {
		return err
	}
	return errors.Join(measure(), changeNetwork("tc", "qdisc", "del", "dev", "lo", "root"))
}

func changeNetwork(program string, args ...string) error {
	if !inOwnNamespace() {
		return errors.New("refusing to change the network of the machine itself")
	}
	if _, err := output(exec.Command(program, args...)); err != nil {
		return fmt.Errorf("%w: -link needs iproute2, the kernel's sch_tbf, and root rights (CAP_NET_ADMIN)", err)
	}
	return nil
}

// bytesOnLink returns the bytes that have been sent so far in both directions, with their headers. Outside a namespace
// of its own it returns 0, since the count would include other programs.
func bytesOnLink() (uint64, error) {
	if !inOwnNamespace() {
		return 0, nil
	}
	self, err := procfs.Self()
	if err != nil {
		return 0, err
	}
	interfaces, err := self.NetDev()
	return interfaces["lo"].TxBytes, err
}
