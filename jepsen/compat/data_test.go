package compat

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"chorale/docs/doctest"
	"chorale/internal/must"
	"chorale/jepsen/chaos/wallclock"

	"github.com/rogpeppe/go-internal/testscript"
)

// TestData opens the data of every kept version, in each way that the version has a script for. It then asks the
// version's questions, and wants the answers that the version gave.
func TestData(t *testing.T) {
	needBinary(t)
	eachVersion(t, func(t *testing.T, dir string) {
		ways, _ := filepath.Glob(filepath.Join(dir, "scripts", "open-*.txt"))
		if len(ways) == 0 {
			t.Fatalf("%s has no scripts", dir)
		}
		for _, way := range ways {
			runScript(t, dir, filepath.Base(way), false)
		}
	})
}

// A session is one run of a script.
type session struct {
	kept      string // the directory of the version
	recording bool
	logs      string
	nodes     map[string]*exec.Cmd
}

var include = regexp.MustCompile(`(?m)^include \S+ \S+$`)

// runScript runs setup.txt, the named script and questions.txt with package testscript, and reports whether a recording
// has passed. $KEPT is the directory of the version. The condition [restored] holds if the name has the word "backup".
// The line "include FILE WORD" stands for that script, with WORD in $R.
//
// Kept scripts never change, so the commands of this package must keep their meaning.
func runScript(t *testing.T, kept, name string, recording bool) bool {
	read := func(name string) string { return readFile(t, kept, "scripts", name) }
	script := include.ReplaceAllStringFunc(read("setup.txt")+read(name)+read("questions.txt"), func(line string) string {
		words := strings.Fields(line)
		return "env R=" + words[2] + "\n" + read(words[1])
	})
	return t.Run(strings.TrimSuffix(name, ".txt"), func(t *testing.T) {
		if !recording {
			t.Parallel()
		}
		s := &session{kept: kept, recording: recording, logs: t.TempDir(), nodes: map[string]*exec.Cmd{}}
		t.Cleanup(func() { s.printLogs(t) })
		dir := t.TempDir()
		must.OK(t, os.WriteFile(filepath.Join(dir, "script.txt"), []byte(script), 0o644))
		must.OK(t, os.Symlink(*binary, filepath.Join(dir, "chorale")))
		commands := doctest.Commands()
		maps.Copy(commands, map[string]func(*testscript.TestScript, bool, []string){
			"node": s.node, "answer": s.answer, "frames": s.frames, "metrics": s.metrics,
			"goclient": goClient, "agekey": ageKey, "kafka": startKafka,
		})
		testscript.Run(t, testscript.Params{
			Dir: dir, Cmds: commands,
			Condition: func(c string) (bool, error) { return c == "restored" && strings.Contains(name, "backup"), nil },
			Setup: func(e *testscript.Env) error {
				e.Setenv("KEPT", kept)
				e.Setenv("PATH", dir+":"+e.Getenv("PATH"))
				return doctest.Setup(e, root)
			},
		})
	})
}

// node is the command
//
//	node start NAME FLAG...   run chorale serve until the script ends
//	node stop NAME            shut it down
//	node pause NAME           so that a copy of its files is what a crash would leave
//	node resume NAME
func (s *session) node(ts *testscript.TestScript, _ bool, args []string) {
	verb, name := args[0], args[1]
	switch cmd := s.nodes[name]; verb {
	case "start":
		s.start(ts, name, args[2:])
	case "stop":
		ts.Check(cmd.Process.Signal(os.Interrupt))
		_ = cmd.Wait() // a removed node has stopped by itself, with an error
	case "pause":
		ts.Check(cmd.Process.Signal(syscall.SIGSTOP))
		_, err := syscall.Wait4(cmd.Process.Pid, nil, syscall.WUNTRACED, nil)
		ts.Check(err)
	case "resume":
		ts.Check(cmd.Process.Signal(syscall.SIGCONT))
	default:
		ts.Fatalf("unknown verb %s", verb)
	}
}

// tuning makes files of all kinds from few messages. These flags are experimental, so no kept script may have them.
var tuning = strings.Fields("--tip-size 1MiB --segment-size 64KiB --store-size 16KiB --compact-fan-out 4")

func (s *session) start(ts *testscript.TestScript, name string, flags []string) {
	log, err := os.OpenFile(filepath.Join(s.logs, name), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	ts.Check(err)
	defer log.Close()
	cmd := exec.Command(*binary, slices.Concat([]string{"serve", "--id", name, "--data", name}, tuning, flags)...)
	cmd.Dir, cmd.Env, cmd.Stderr = ts.MkAbs("."), []string{}, log
	ts.Check(cmd.Start())
	ts.Defer(func() { _, _ = cmd.Process.Kill(), cmd.Wait() })
	s.nodes[name] = cmd
	if *later != 0 {
		ts.Check(wallclock.Shift(cmd.Process.Pid, *later))
	}
}

func (s *session) printLogs(t *testing.T) {
	for name := range s.nodes {
		if log := splitLines(readFile(t, s.logs, name)); t.Failed() {
			t.Logf("the log of %s ends with:\n%s", name, strings.Join(log[max(len(log)-8, 0):], "\n"))
		}
	}
}

// metrics is the command "metrics NAME". It wants the names of metrics in the last output that the version had.
func (s *session) metrics(ts *testscript.TestScript, _ bool, args []string) {
	path, current := filepath.Join(s.kept, "names", args[0]+".txt"), metricNames(ts.ReadFile("stdout"))
	if s.recording {
		ts.Check(os.WriteFile(path, []byte(strings.Join(current, "\n")+"\n"), 0o644))
	}
	if lost := (list{}).missing(splitLines(ts.ReadFile(path)), current); len(lost) > 0 {
		ts.Fatalf("these metrics are missing:\n%s\n%s", strings.Join(lost, "\n"), advice)
	}
}
