package netns

import (
	"os/exec"
	"runtime"
	"testing"

	"chorale/internal/must"
)

func TestStartOutlastsTheCallersThread(t *testing.T) {
	for range 3 { // a goroutine can get the main thread, which doesn't end
		cmd := exec.Command("sleep", "0.1")
		started := make(chan error)
		go func() {
			runtime.LockOSThread() // the thread ends with the goroutine, like that of a host
			started <- Start(cmd)
		}()

		must.OK(t, <-started)
		must.OK(t, cmd.Wait())
	}
}
