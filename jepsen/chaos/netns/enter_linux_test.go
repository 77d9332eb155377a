package netns

import (
	"os"
	"strings"
	"syscall"
	"testing"
)

func TestRefusalSaysWhatToDo(t *testing.T) {
	for errno, reason := range map[syscall.Errno]string{
		syscall.ENOSPC: "user.max_net_namespaces is reached",
		syscall.EPERM:  "operation not permitted",
	} {
		got := explain(&os.PathError{Op: "fork/exec", Path: "/proc/self/exe", Err: errno}).Error()
		if want := reason + ": run as root, or allow user namespaces"; !strings.HasSuffix(got, want) {
			t.Errorf("got %q, want %q at the end", got, want)
		}
	}
}
