package netns

import (
	"os/exec"
	"runtime"
	"sync"
	"syscall"
)

// Start starts a command outside of all hosts. The kernel kills it when this process ends. It is safe for concurrent
// use.
//
// Setting Pdeathsig isn't enough for that, because the signal comes when the thread ends that has started the command.
// A new Host can take over any free thread, and ends it when the host is closed. So Start has a thread of its own.
func Start(cmd *exec.Cmd) error {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL

	started := make(chan error, 1)
	lastingThread() <- func() { started <- cmd.Start() }
	return <-started
}

// lastingThread returns a channel whose functions run in a thread that never ends.
var lastingThread = sync.OnceValue(func() chan<- func() {
	calls := make(chan func())
	go func() {
		runtime.LockOSThread()
		for call := range calls {
			call()
		}
	}()
	return calls
})
