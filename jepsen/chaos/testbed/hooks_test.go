//go:build linux

package testbed

import (
	"cmp"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/jepsen/procs"
)

// attachedNode returns a node with the hooks pause and resume. They can use dir as $DIR.
func attachedNode(dir, pause, resume string) *Node {
	const prefix = "DIR=$HOOKS_DIR; "
	a := &Attachment{HooksDir: dir, Hooks: Hooks{"pause": prefix + pause, "resume": prefix + resume}}
	return &Node{Name: "n1", cluster: &Cluster{config: Config{Attach: a}}, proc: &procs.Node{}}
}

func readLog(dir string) string {
	text, _ := os.ReadFile(filepath.Join(dir, "log"))
	return string(text)
}

// TestFailedHook checks that the error of a hook has its reason, and that the fault is undone anyway.
func TestFailedHook(t *testing.T) {
	dir := t.TempDir()
	n := attachedNode(dir, "echo no such container >&2; exit 7", "echo resume >$DIR/log; exit 1")

	want := "the hook pause failed for n1: exit status 7: no such container"
	if got := fmt.Sprint(n.Pause()); !strings.HasPrefix(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := fmt.Sprint(n.Resume()); !strings.Contains(got, "may still be active") || readLog(dir) != "resume\n" {
		t.Errorf("got %q and the log %q", got, readLog(dir))
	}
}

// TestHangingHook checks that a hook that takes too long can't go on after its fault was undone.
func TestHangingHook(t *testing.T) {
	dir := t.TempDir()
	// A slow machine may reach the limit before the worker runs. The test then tries again with a higher one.
	for limit := 100 * time.Millisecond; ; limit *= 2 {
		err := runHook("DIR="+dir+"; setsid "+worker+"; echo late >$DIR/log", limit)
		if !strings.Contains(fmt.Sprint(err), "didn't finish within") {
			t.Fatalf("got %v", err)
		}
		if pid, _ := os.ReadFile(filepath.Join(dir, "pid")); len(pid) > 0 {
			break
		}
	}

	pid := awaitWorker(t, dir)
	must.Eventually(t, "the hook's processes have ended", func() bool { return stateOf(pid) == ended })
	if got := readLog(dir); got != "" {
		t.Errorf("the hook went on, and wrote %q", got)
	}
}

// TestDeathOfTool checks that the application ends and the faults are undone if the tool gets no chance to do that. The
// tool dies while the hook pause runs, so resume must also wait for that hook.
func TestDeathOfTool(t *testing.T) {
	const variable = "TEST_TOOL_DIR"
	if dir := os.Getenv(variable); dir != "" { // this process stands for the tool
		_, err := startCommand(dir, "app1", "setsid --fork "+worker)
		must.OK(t, err)
		const pause = "echo pausing >$DIR/log; until [ -e $DIR/died ]; do sleep 0.01; done; echo paused >>$DIR/log"
		go attachedNode(dir, pause, "echo resumed >>$DIR/log").Pause()
		_, _ = io.Copy(io.Discard, os.Stdin)
		panic("a bug")
	}

	const noSignal = syscall.Signal(0) // so the tool panics
	for _, s := range []syscall.Signal{noSignal, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGKILL} {
		dir := t.TempDir()
		tool := exec.Command(os.Args[0], "-test.run=^TestDeathOfTool$")
		tool.Env = append(os.Environ(), variable+"="+dir)
		tool.SysProcAttr = ownGroup()
		input, err := tool.StdinPipe()
		must.OK(t, cmp.Or(err, tool.Start()))
		pid := awaitWorker(t, dir)
		must.Eventually(t, "the hook runs", func() bool { return readLog(dir) != "" })

		must.OK(t, syscall.Kill(-tool.Process.Pid, s)) // like a terminal, signal the whole process group
		input.Close()
		_ = tool.Wait()
		must.OK(t, os.WriteFile(filepath.Join(dir, "died"), nil, 0o600))

		must.Eventually(t, "the worker has ended", func() bool { return stateOf(pid) == ended })
		must.Eventually(t, "the fault is undone", func() bool { return readLog(dir) == "pausing\npaused\nresumed\n" })
	}
}

func TestWholeCluster(t *testing.T) {
	members := []*api.MemberStatus{{NodeId: "n1"}, {NodeId: "n2"}, {NodeId: "n3", ApiAddress: "c:7070"}}
	for nodes, want := range map[string]string{ // each is a cluster and a node
		"a/n3 a/n1 a/n2":      "<nil>",
		"a/n1 a/n2":           "lacks the member n3",
		"a/n1 a/n2 a/n2":      "are both the node n2",
		"a/n1 a/n2 b/n3":      "aren't in the same cluster",
		"a/n1 a/n2 a/n3 /new": "aren't in the same cluster",
	} {
		var statuses []*api.GetStatusResponse
		for node := range strings.FieldsSeq(nodes) {
			cluster, id, _ := strings.Cut(node, "/")
			statuses = append(statuses, &api.GetStatusResponse{ClusterId: cluster, NodeId: id, Members: members})
		}
		if got := fmt.Sprint(checkWholeCluster(strings.Fields(nodes), statuses)); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", nodes, got, want)
		}
	}
}
