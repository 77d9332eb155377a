// Package doctest runs the commands in the documentation, so that the documentation stays true. It adds these commands
// to the scripts of package testscript:
//
//	follow PAGE [HEADING...]   run the code blocks of a Markdown page, or only those under these headings
//	checkout FILE...           copy files from the repository
//	replace OLD NEW            make later "follow" and "checkout" commands replace OLD with NEW
//	within TIME REGEXP COMMAND...
//	                           run a command until its output matches
//
// Blocks marked "sh" run in bash, and must succeed. Their variables and their directory carry over to the script.
// Prompts get $ANSWER, or "y". A block with a file name after its language ("go main.go") is saved under that name. A
// command whose comment mentions Ctrl-C runs until the script ends, and writes to $WORK/background.
//
// The documents use fixed ports, several machines and system directories. The scripts get free ports and relative paths
// instead, and machines.sh stands in for ssh, dpkg and systemd.
package doctest

import (
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"chorale/jepsen/procs"

	"github.com/rogpeppe/go-internal/testscript"
)

//go:embed machines.sh
var machines string

// Commands returns the commands that the package comment describes. They need Setup.
func Commands() map[string]func(*testscript.TestScript, bool, []string) {
	return map[string]func(*testscript.TestScript, bool, []string){
		"follow": follow, "checkout": checkout, "replace": replace, "within": within,
	}
}

// Setup prepares a script. root is the path of the repository. $PORT and $PORT2 to $PORT4 are the API ports of four
// nodes, spaced as for "chorale dev". $PORT_HTTP, $PORT2_RAFT, $PORT3_GOSSIP and so on are their other ports.
func Setup(e *testscript.Env, root string) error {
	addresses, err := procs.FreePorts(34)
	if err != nil {
		return err
	}

	var pairs []string
	for i, node := range []string{"PORT", "PORT2", "PORT3", "PORT4"} {
		for j, suffix := range []string{"", "_HTTP", "_RAFT", "_GOSSIP"} {
			address := addresses[10*i+j]
			_, port, _ := net.SplitHostPort(address)
			e.Setenv(node+suffix, port)
			pairs = append(pairs, fmt.Sprintf("n%d.example.org:%d", i+1, 7070+j), address,
				fmt.Sprintf("localhost:%d", 7070+10*i+j), address)
		}
	}
	e.Values[replacements{}] = &pairs

	root, err = filepath.Abs(root)
	e.Setenv("CHECKOUT", root)
	return err
}

// replacements is a key in Env.Values. Its value holds the pairs of old and new text, for strings.NewReplacer.
type replacements struct{}

func replace(ts *testscript.TestScript, _ bool, args []string) {
	if len(args) != 2 {
		ts.Fatalf("usage: replace OLD NEW")
	}
	pairs := ts.Value(replacements{}).(*[]string)
	*pairs = append(*pairs, args...)
}

var systemPath = regexp.MustCompile(`([\s='"])/(etc|usr|var|backup)/`)

// read returns a file of the repository, adapted to the script.
func read(ts *testscript.TestScript, file string) string {
	text := systemPath.ReplaceAllString(ts.ReadFile(filepath.Join(ts.Getenv("CHECKOUT"), file)), "$1$2/")
	return strings.NewReplacer(*ts.Value(replacements{}).(*[]string)...).Replace(text)
}

func checkout(ts *testscript.TestScript, _ bool, files []string) {
	for _, file := range files {
		ts.Check(os.MkdirAll(filepath.Dir(ts.MkAbs(file)), 0o755))
		ts.Check(os.WriteFile(ts.MkAbs(file), []byte(read(ts, file)), 0o644))
	}
}

// block is a fenced code block.
type block struct{ heading, language, file, text string }

// under reports whether the block's heading begins with one of the given headings. If none are given, it returns true.
func (b block) under(headings ...string) bool {
	return len(headings) == 0 ||
		slices.ContainsFunc(headings, func(h string) bool { return strings.HasPrefix(b.heading, h) })
}

// blocks returns the fenced code blocks of a Markdown page, each with the nearest heading above it.
func blocks(page string) (out []block) {
	heading, inside := "", false
	for line := range strings.Lines(page) {
		info, fence := strings.CutPrefix(strings.TrimSpace(line), "```")
		switch {
		case fence && !inside:
			language, file, _ := strings.Cut(info, " ")
			out = append(out, block{heading: heading, language: language, file: file})
		case !fence && inside:
			out[len(out)-1].text += line
		case strings.HasPrefix(line, "#"):
			heading = strings.Trim(line, "# \n")
		}
		inside = inside != fence // each fence opens or closes a block
	}
	return out
}

// Shell returns the unchanged commands of a Markdown page, or only those under headings that begin with one of the
// given strings. It is for tests that have real machines.
func Shell(page string, headings ...string) string {
	commands := ""
	for _, b := range blocks(page) {
		if b.language == "sh" && b.file == "" && b.under(headings...) {
			commands += b.text
		}
	}
	return commands
}

// interrupted matches a command that the reader is told to end with Ctrl-C. It can have several lines.
var interrupted = regexp.MustCompile(`(?m)^(\w(?:.*\\\n)*.*) #.*Ctrl-C.*$`)

func follow(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) == 0 {
		ts.Fatalf("usage: follow PAGE [HEADING...]")
	}

	commands := ""
	for _, b := range blocks(read(ts, args[0])) {
		switch {
		case !b.under(args[1:]...):
		case b.file != "":
			ts.Check(os.WriteFile(ts.MkAbs(b.file), []byte(b.text), 0o644))
		case b.language == "sh":
			commands += interrupted.ReplaceAllString(b.text, "in_background $1")
		}
	}

	if commands == "" {
		ts.Fatalf("found no commands")
	}
	bash(ts, commands)
}

// timeout ends commands that hang, so that the test shows their output.
const timeout = 10 * time.Minute

// bash runs commands. When the script ends, any processes that they left running are killed.
func bash(ts *testscript.TestScript, commands string) {
	dir, err := os.MkdirTemp(ts.Getenv("TMPDIR"), "follow")
	ts.Check(err)

	// The environment travels through a file in dir, which bash knows as $0. A first bash saves the script's variables
	// for the commands. The second one saves them again at its end, so that changes carry over to the script.
	env := func() []string {
		return strings.Split(strings.TrimSuffix(ts.ReadFile(filepath.Join(dir, "env")), "\x00"), "\x00")
	}
	const saveEnv = `env -0 >"$0/env"`
	ts.Check(ts.Exec("bash", "-c", saveEnv, dir))

	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	// The output goes to files, because background processes would keep pipes open.
	cmd := exec.CommandContext(ctx, "bash", "-c", `exec >"$0/stdout" 2>"$0/stderr"`+"\n"+machines+commands+saveEnv, dir)
	cmd.Dir, cmd.Env = ts.MkAbs("."), env()
	cmd.Stdin = strings.NewReader(strings.Repeat(cmp.Or(ts.Getenv("ANSWER"), "y")+"\n", 10))
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: processGroup(ts)}

	err = cmd.Run()
	fmt.Fprint(ts.Stdout(), ts.ReadFile(filepath.Join(dir, "stdout")))
	fmt.Fprint(ts.Stderr(), ts.ReadFile(filepath.Join(dir, "stderr")))
	ts.Check(errors.Join(err, ctx.Err()))

	for _, v := range env() {
		if name, value, _ := strings.Cut(v, "="); !strings.HasPrefix(name, "BASH_") {
			ts.Setenv(name, value)
		}
	}
	ts.Check(ts.Chdir(ts.Getenv("PWD")))
}

// processGroup returns a new process group, which is killed when the script ends or the test crashes.
func processGroup(ts *testscript.TestScript) int {
	// The read returns when the pipe closes, which also happens if this process dies. Then bash kills its own group.
	leader := exec.Command("bash", "-c", "read; kill -KILL 0")
	leader.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	stdin, err := leader.StdinPipe()
	ts.Check(err)
	ts.Check(leader.Start())

	ts.Defer(func() { stdin.Close(); _ = leader.Wait() })
	return leader.Process.Pid
}
