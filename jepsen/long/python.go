package main

import (
	"bufio"
	"context"
	_ "embed"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	"chorale/client/python"
)

//go:embed clients.py
var pythonClients []byte

func (r *rig) pythonScript() string { return filepath.Join(r.data, "python", "clients.py") }

func (r *rig) installPython(context.Context) error {
	return errors.Join(os.CopyFS(filepath.Dir(r.pythonScript()), python.Source),
		os.WriteFile(r.pythonScript(), pythonClients, 0o600))
}

// python runs a Python client until ctx ends, and passes the lines that it prints to handle.
func (r *rig) python(ctx context.Context, role string, handle func(line []byte), args ...string) error {
	nodes := strings.Join(addresses(r.cluster, httpOf), ",")
	cmd := exec.Command("python3", append([]string{r.pythonScript(), nodes, role}, args...)...)
	output, input, err := os.Pipe()
	if err != nil {
		return err
	}
	defer output.Close()
	cmd.Env, cmd.Stdout = r.environment("python"), input
	c, err := r.spawn("python-"+role+".log", cmd)
	input.Close()
	if err != nil {
		return err
	}
	r.sampler.watch("py "+role, cmd.Process.Pid)
	defer context.AfterFunc(ctx, c.stop)()
	lines := bufio.NewScanner(output)
	for lines.Scan() {
		handle(lines.Bytes())
	}
	return lines.Err()
}

func (r *rig) publishPython(ctx context.Context) error {
	return r.python(ctx, "publish", func(line []byte) {
		number, _ := strconv.ParseUint(string(line), 10, 64) // 0 acknowledges nothing
		r.ledger.acknowledge("python", number)
	})
}

func (r *rig) readPython(ctx context.Context, t *tally) error { return r.python(ctx, "read", t.add) }

func (r *rig) consumePython(ctx context.Context, release int) error {
	slots, bad := layoutOf(release)
	return r.python(ctx, "consume", func([]byte) {}, pythonGroup, strconv.Itoa(slots), bad)
}
