package traffic

import (
	"bytes"
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"chorale/client/python"
)

// The tool tests the Python client by remote control. It starts the script driver.py, sends it calls as JSON on the
// standard input, and reads the replies. The workload and the history stay in Go.

//go:embed driver.py
var driver []byte

// ErrNoPython means that this machine can't run the Python client.
var ErrNoPython = errors.New("the Python client needs python3, version 3.15 or later")

// Python is an installation of the Python client.
type Python struct {
	Version    string // of the interpreter, such as 3.15.1
	Dir        string // for PYTHONPATH
	executable string
	script     string
}

// identify prints the version and path of a suitable interpreter. The command python3 is often a slow wrapper script.
const identify = `
import ssl, sys
if sys.version_info < (3, 15):
    sys.exit("found version " + sys.version.split()[0])
print(sys.version.split()[0], sys.executable)
`

var findPython = sync.OnceValues(func() (Python, error) {
	out, err := exec.Command("python3", "-E", "-S", "-c", identify).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return Python{}, fmt.Errorf("%w: %s", ErrNoPython, lastLine(exit.Stderr))
	}
	if err != nil {
		return Python{}, fmt.Errorf("%w: %w", ErrNoPython, err)
	}

	version, executable, _ := strings.Cut(lastLine(out), " ")
	return Python{Version: version, executable: executable}, nil
})

func lastLine(output []byte) string {
	text := strings.TrimSpace(string(output))
	return text[strings.LastIndex(text, "\n")+1:]
}

// InstallPython writes the Python client to a new directory. If the machine has no suitable interpreter, the error
// wraps ErrNoPython.
func InstallPython(dir string) (*Python, error) {
	p, err := findPython()
	if err != nil {
		return nil, err
	}

	if err := os.CopyFS(dir, python.Source); err != nil {
		return nil, err
	}
	p.Dir, err = filepath.Abs(dir)
	if err != nil {
		return nil, err
	}
	p.script = filepath.Join(dir, "driver.py")
	return &p, os.WriteFile(p.script, driver, 0o600)
}

// interpreter is a process that runs driver.py. It serves one call at a time. Any goroutine may call kill.
type interpreter struct {
	cmd     *exec.Cmd
	calls   *json.Encoder
	replies *json.Decoder
	stderr  bytes.Buffer // complete after kill
	kill    func()       // ends the process, and waits for it
}

// start starts a process that uses the client of a module: chorale or chorale.aio.
func (p *Python) start(module string) (*interpreter, error) {
	// With -E and -S, Python sees only its standard library and the directory of the script.
	in := &interpreter{cmd: exec.Command(p.executable, "-E", "-S", p.script, module)}
	in.cmd.Env = slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	in.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C must not reach it, so that the run can be judged
	in.cmd.Stderr = &in.stderr

	stdin, err := in.cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := in.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}

	in.calls = json.NewEncoder(stdin)
	in.replies = json.NewDecoder(stdout)
	in.kill = sync.OnceFunc(func() {
		_ = in.cmd.Process.Kill() // it may have exited
		_ = in.cmd.Wait()
	})
	return in, in.cmd.Start()
}

// call calls a method of the class Driver in driver.py, and decodes its result. If ctx ends first, call kills the
// process.
func (in *interpreter) call(ctx context.Context, method string, arguments, result any) error {
	defer context.AfterFunc(ctx, in.kill)()

	reply := struct {
		Result    any
		Exception string
	}{Result: result}
	err := in.calls.Encode([]any{method, arguments})
	if err == nil {
		err = in.replies.Decode(&reply)
	}
	if err != nil {
		in.kill()
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if errors.Is(err, io.EOF) { // a reader must not mistake it for the end of the stream
			err = io.ErrUnexpectedEOF
		}
		return fmt.Errorf("call %s in Python: %w: %s", method, err, lastLine(in.stderr.Bytes()))
	}

	if reply.Exception != "" {
		return fmt.Errorf("call %s in Python: %s", method, reply.Exception)
	}
	return nil
}
