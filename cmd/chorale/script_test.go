package main

import (
	"compress/gzip"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/docs/doctest"
	"chorale/internal/installed"
	"chorale/jepsen/procs"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"
	"github.com/klauspost/compress/zstd"
	"github.com/rogpeppe/go-internal/testscript"
)

// atOnce is how many scripts run at the same time. They mostly wait for nodes.
const atOnce = "3"

// quickScripts are the only scripts that run with -short.
var quickScripts = []string{
	"testdata/start.txtar", "testdata/nodes.txtar", "testdata/producers.txtar", "testdata/retention.txtar",
	"testdata/failover.txtar",
}

// TestMain makes the chorale command available to the scripts.
func TestMain(m *testing.M) {
	if err := flag.Set("test.parallel", atOnce); err != nil {
		panic(err)
	}
	testscript.Main(m, map[string]func(){"chorale": main})
}

// TestScripts runs testdata/*.txtar, which have commands as a user would type them. CHORALE_ADDR is the
// API at $PORT: see doctest.Setup. In addition to the usual commands and those of package doctest, there are
//
//	exits CODE COMMAND...     run it, want this exit code
//	conforms COMMAND...       run it without and with --json, and check the form of its output
//	payload FILE BYTES        make a file
//	lines FILE COUNT          make a file of numbered lines
//	pack FILE                 make FILE.gz and FILE.zst
//	gone                      wait until the oldest message is not the first one
//	grows FILE                wait until a file that something writes is not empty
//	receiver FILE             make nodes send their spans to this file
//	bucket VARIABLE           start an S3 server with the bucket "bucket"; the variable gets the parameters of its URL
//	goenv                     let the go command use the caches of this machine, and no network
//	disk DIRECTORY SIZE       mount a tmpfs of this size there; only under the condition
//	                          [mounts], which holds if the machine lets tests mount disks
//	cut PATTERN BYTES         cut bytes off the end of the first file of this name
//
// Under the race detector, a command takes several times as long to start. So nodes run in the test binary, and
// other commands run in a plain one. To use one binary for everything, a script puts $TEST_BINARY or
// $PLAIN_BINARY first in its PATH.
func TestScripts(t *testing.T) {
	test, plain, mixed := binaries(t)
	commands := doctest.Commands()
	maps.Copy(commands, map[string]func(*testscript.TestScript, bool, []string){
		"exits":   exits,
		"payload": payload,
		"lines":   lines,
		"pack":    pack,
		"cut":     cut,
		"gone":    gone,
		"risen":   risen,
		"grows":   grows,
		"disk":    smallDisk,

		"bucket":   bucket,
		"conforms": conforms,
		"receiver": receiver,
		"goenv":    goEnv,
	})
	testscript.Run(t, testscript.Params{
		Files: scriptsToRun(),
		Setup: func(e *testscript.Env) error {
			if err := doctest.Setup(e, "../.."); err != nil {
				return err
			}
			// Otherwise each command of a script sleeps a second before it ends, if the race
			// detector is in it.
			e.Setenv("GORACE", "atexit_sleep_ms=10 "+os.Getenv("GORACE"))
			e.Setenv("TEST_BINARY", test)
			e.Setenv("PLAIN_BINARY", plain)
			e.Setenv("PATH", mixed+":"+e.Getenv("PATH"))
			e.Setenv("CHORALE_ADDR", "127.0.0.1:"+e.Getenv("PORT"))
			return nil
		},
		Condition: func(name string) (bool, error) {
			switch name {
			case "python":
				return installed.CheckPython() == nil, nil
			case "mounts":
				unmount, err := mountDisk(t.TempDir(), "1m")
				if err == nil {
					unmount()
				}
				return err == nil, nil
			}
			return false, fmt.Errorf("unknown condition %q", name)
		},
		Cmds: commands,
	})
}

func scriptsToRun() []string {
	if testing.Short() {
		return quickScripts
	}
	scripts, _ := filepath.Glob("testdata/*.txtar")
	return scripts
}

// TestScriptPrograms names the programs without which the scripts leave out some of their commands.
func TestScriptPrograms(t *testing.T) {
	condition, programs := regexp.MustCompile(`\[!?exec:([^]]+)]`), map[string]bool{}
	for _, script := range scriptsToRun() {
		text, err := os.ReadFile(script)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range condition.FindAllSubmatch(text, -1) {
			programs[string(match[1])] = true
		}
	}
	for name := range programs {
		t.Run(name, func(t *testing.T) { installed.Program(t, name) })
	}
	t.Run("python", func(t *testing.T) { installed.Python(t) })
}

// chooser is a script that runs nodes in the test binary, and other commands in the plain one.
const chooser = `#!/bin/sh
case $1 in serve | dev) exec "$TEST_BINARY/chorale" "$@" ;; esac
exec "$PLAIN_BINARY/chorale" "$@"
`

// binaries returns three directories with a command named chorale: the test binary, a plain binary, and chooser.
func binaries(t *testing.T) (test, plain, mixed string) {
	self, err := exec.LookPath("chorale")
	if testing.Short() && err == nil { // with an empty cache, the plain binary takes a minute to build
		return filepath.Dir(self), filepath.Dir(self), filepath.Dir(self)
	}
	plain, mixed = t.TempDir(), t.TempDir()
	err = errors.Join(err, os.WriteFile(filepath.Join(mixed, "chorale"), []byte(chooser), 0o700),
		procs.Build(filepath.Join(plain, "chorale"), ""))
	if err != nil {
		t.Fatal(err)
	}
	return filepath.Dir(self), plain, mixed
}

func exits(ts *testscript.TestScript, neg bool, args []string) {
	if neg || len(args) < 2 {
		ts.Fatalf("usage: exits CODE COMMAND...")
	}
	code := 0
	err := ts.Exec(args[1], args[2:]...)
	var exit *exec.ExitError
	if errors.As(err, &exit) {
		code = exit.ExitCode()
	} else {
		ts.Check(err)
	}
	if strconv.Itoa(code) != args[0] {
		ts.Fatalf("exit code %d, want %s", code, args[0])
	}
}

func receiver(ts *testscript.TestScript, _ bool, args []string) {
	f, err := os.Create(ts.MkAbs(args[0]))
	ts.Check(err)
	s := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { _, _ = io.Copy(f, r.Body) }))
	ts.Defer(func() { s.Close(); f.Close() })
	ts.Setenv("OTEL_EXPORTER_OTLP_ENDPOINT", s.URL)
}

func goEnv(ts *testscript.TestScript, _ bool, _ []string) {
	// The scripts run "go get" offline. It needs the go.mod files of all modules, and a build downloads only some.
	if _, err := exec.Command("go", "mod", "graph").Output(); err != nil {
		ts.Logf("the module cache may be incomplete: go mod graph: %v", err)
	}
	for _, name := range []string{"GOCACHE", "GOMODCACHE", "GOFLAGS"} {
		value, err := exec.Command("go", "env", name).Output()
		ts.Check(err)
		ts.Setenv(name, strings.TrimSpace(string(value)))
	}
	ts.Setenv("GOFLAGS", ts.Getenv("GOFLAGS")+" -trimpath") // as in procs.Build, to share the build cache
	ts.Setenv("CGO_ENABLED", "0")
	ts.Setenv("GOPROXY", "off")
	ts.Setenv("GOSUMDB", "off")
}

func smallDisk(ts *testscript.TestScript, _ bool, args []string) {
	dir := ts.MkAbs(args[0])
	ts.Check(os.MkdirAll(dir, 0o700))
	unmount, err := mountDisk(dir, args[1])
	ts.Check(err)
	ts.Defer(unmount)
}

func mountDisk(dir, size string) (unmount func(), err error) {
	if err := exec.Command("mount", "-t", "tmpfs", "-o", "size="+size, "tmpfs", dir).Run(); err != nil {
		return nil, fmt.Errorf("mount a disk: %w", err)
	}
	return func() { _ = exec.Command("umount", "-l", dir).Run() }, nil
}

func payload(ts *testscript.TestScript, _ bool, args []string) {
	n, err := strconv.Atoi(args[1])
	ts.Check(err)
	ts.Check(os.WriteFile(ts.MkAbs(args[0]), []byte(strings.Repeat("x", n)), 0o600))
}

func lines(ts *testscript.TestScript, _ bool, args []string) {
	n, err := strconv.Atoi(args[1])
	ts.Check(err)
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, "line %d\n", i+1)
	}
	ts.Check(os.WriteFile(ts.MkAbs(args[0]), []byte(b.String()), 0o600))
}

func pack(ts *testscript.TestScript, _ bool, args []string) {
	text := []byte(ts.ReadFile(args[0]))
	gz, err := os.Create(ts.MkAbs(args[0] + ".gz"))
	ts.Check(err)
	w := gzip.NewWriter(gz)
	_, err = w.Write(text)
	ts.Check(errors.Join(err, w.Close(), gz.Close()))
	e, err := zstd.NewWriter(nil)
	ts.Check(err)
	ts.Check(os.WriteFile(ts.MkAbs(args[0]+".zst"), e.EncodeAll(text, nil), 0o600))
}

func gone(ts *testscript.TestScript, _ bool, _ []string) {
	c, err := client.Dial([]string{ts.Getenv("CHORALE_ADDR")}, client.Options{})
	ts.Check(err)
	defer c.Close()
	for range 300 {
		kept, err := admin.New(c).Retention(context.Background())
		ts.Check(err)
		if kept.OldestSeq > 2 {
			return
		}
		<-time.After(100 * time.Millisecond)
	}
	ts.Fatalf("nothing has gone within 30 s")
}

// risen waits until the trim point of a filter has come to a seq.
func risen(ts *testscript.TestScript, _ bool, args []string) {
	c, err := client.Dial([]string{ts.Getenv("CHORALE_ADDR")}, client.Options{})
	ts.Check(err)
	defer c.Close()
	for range 300 {
		kept, err := admin.New(c).Retention(context.Background())
		ts.Check(err)
		for _, f := range kept.TrimPoints {
			if f.Filter == args[0] && fmt.Sprint(f.Seq) == args[1] {
				return
			}
		}
		<-time.After(100 * time.Millisecond)
	}
	ts.Fatalf("of %s not everything before %s has gone within 30 s", args[0], args[1])
}

func grows(ts *testscript.TestScript, _ bool, args []string) {
	for range 300 {
		if info, err := os.Stat(ts.MkAbs(args[0])); err == nil && info.Size() > 0 {
			return
		}
		<-time.After(100 * time.Millisecond)
	}
	ts.Fatalf("%s is empty after 30 s", args[0])
}

func cut(ts *testscript.TestScript, _ bool, args []string) {
	files, err := filepath.Glob(ts.MkAbs(args[0]))
	ts.Check(err)
	if len(files) == 0 {
		ts.Fatalf("no file %s", args[0])
	}
	n, err := strconv.ParseInt(args[1], 10, 64)
	ts.Check(err)
	info, err := os.Stat(files[0])
	ts.Check(err)
	ts.Check(os.Truncate(files[0], info.Size()-n))
}

func bucket(ts *testscript.TestScript, _ bool, args []string) {
	backend := s3mem.New()
	ts.Check(backend.CreateBucket("bucket"))
	server := httptest.NewServer(gofakes3.New(backend).Server())
	ts.Defer(server.Close)
	ts.Setenv(args[0], "?region=here&endpoint="+server.URL)
	ts.Setenv("AWS_ACCESS_KEY_ID", "id")
	ts.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
}
