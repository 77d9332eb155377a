package main

import (
	"bufio"
	"context"
	"errors"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// TestOnlyWrongSettingsAreFinal checks how serve ends if something is wrong at its start. Supervisors don't restart it
// after a usage error. nodes.txtar and backup.txtar have the cases that need a cluster: a locked directory, the
// directory of another node, and a --join address in another cluster.
func TestOnlyWrongSettingsAreFinal(t *testing.T) {
	const (
		final   = exitUsage
		retried = exitFailure
		staysUp = exitOK // after SIGTERM

		base = "serve --id a --data DIR/data --tip-size 1MiB --disk-reserve 1MiB --insecure --api-addr 127.0.0.1:0 " +
			"--http-addr 127.0.0.1:0 --raft-addr 127.0.0.1:0 --gossip-addr 127.0.0.1:0 "
		oidc = "--oidc-issuer https://127.0.0.1:1 --oidc-client-id a "
	)
	tls := func(file string) string {
		return strings.ReplaceAll("--tls-ca F --tls-cert F --tls-key F --gossip-key-file F", "F", file)
	}

	busy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { busy.Close() })

	type testCase struct {
		flags string
		want  int
		text  string
	}
	cases := []testCase{
		{"--config DIR/typo", final, "unknown key"},
		{"--tip-size 1KiB", final, "tip-size"},
		{"--api-addr 7070", final, "host:port"},
		{"--object-store ftp://a", final, "want s3://"},
		{"--tls-ca DIR/late", final, "TLS needs all"},
		{"--oidc-ca DIR/late", final, "oidc-issuer"},

		{"--config DIR/late", retried, "no such file"},
		{"--config DIR", retried, "is a directory"},
		{tls("DIR/late"), retried, "no such file"},
		{tls("DIR/empty"), retried, "empty"},
		{oidc + "--oidc-secret-file DIR/late", retried, "oidc-secret-file"},
		{oidc + "--oidc-secret-file DIR/empty", retried, "oidc-secret-file"},
		{oidc + "--oidc-ca DIR/late", retried, "oidc-ca"},
		{"--data DIR/link", retried, "mounted"},
		{"--data DIR/empty/data", retried, "data directory"},
		{"--non-voter --bootstrap-expect 1", retried, "must vote"}, // valid once the data is mounted
		{"--connection-memory 1000TiB", retried, "of memory"},

		{"--object-store file://DIR/late", staysUp, "chorale init"},
		{"--object-store s3://bucket?endpoint=http://127.0.0.1:1", staysUp, "chorale init"},
		{oidc, staysUp, "chorale init"},
		// A name with an empty label fails without a request to a name server.
		{"--join late..invalid:7073", staysUp, "late..invalid"},
		{"--advertise late..invalid", staysUp, "resolve"},
		{"--api-addr late..invalid:0", staysUp, "resolve"},
	}
	for _, flag := range []string{"api-addr", "http-addr", "raft-addr", "gossip-addr"} {
		cases = append(cases,
			testCase{"--" + flag + " BUSY", retried, "in use"},
			testCase{"--" + flag + " 203.0.113.77:0", retried, "assign"})
	}

	for _, c := range cases {
		dir := t.TempDir() // its name must not contain the flags
		t.Run(c.flags, func(t *testing.T) {
			t.Parallel()
			err := errors.Join(
				os.WriteFile(filepath.Join(dir, "typo"), []byte("colour = red"), 0o600),
				os.WriteFile(filepath.Join(dir, "empty"), nil, 0o600),
				os.Symlink("late", filepath.Join(dir, "link")))
			if err != nil {
				t.Fatal(err)
			}
			line := strings.NewReplacer("DIR", dir, "BUSY", busy.Addr().String()).Replace(base + c.flags)

			stopAt := ""
			if c.want == staysUp {
				stopAt = c.text
			}
			code, log := runUntil(t, strings.Fields(line), stopAt)
			if code != c.want || !strings.Contains(log, c.text) {
				t.Errorf("got the exit code %d, want %d and %q:\n%s", code, c.want, c.text, log)
			}
		})
	}
}

// runUntil runs chorale in a process of its own. Unless stopAt is "", it sends SIGTERM when the log has that text.
func runUntil(t *testing.T, args []string, stopAt string) (code int, log string) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	cmd := exec.CommandContext(ctx, "chorale", args...) // TestMain has put it into the PATH
	stderr, err := cmd.StderrPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}

	for lines := bufio.NewScanner(stderr); lines.Scan(); {
		log += lines.Text() + "\n"
		if stopAt != "" && strings.Contains(lines.Text(), stopAt) {
			_ = cmd.Process.Signal(syscall.SIGTERM) // it may just have exited
			stopAt = ""
		}
	}
	_ = cmd.Wait() // the caller checks the code
	return cmd.ProcessState.ExitCode(), log
}

// TestUnitAllowsDocumentedPaths checks that the sandbox of the systemd unit lets a node write where the guides and the
// packaged settings tell it to.
func TestUnitAllowsDocumentedPaths(t *testing.T) {
	find := func(files, pattern string) (found []string) {
		names, _ := filepath.Glob("../../" + files)
		for _, name := range names {
			text, err := os.ReadFile(name)
			if err != nil {
				t.Fatal(err)
			}
			for _, match := range regexp.MustCompile(pattern).FindAllSubmatch(text, -1) {
				found = append(found, string(match[1]))
			}
		}
		if len(found) == 0 {
			t.Fatalf("nothing in %s matches %s", files, pattern)
		}
		return found
	}

	const unit = "deploy/packaging/chorale.service"
	writable := append(find(unit, `(?m)^ReadWritePaths=-(\S+)`), "/var/lib/"+find(unit, `(?m)^StateDirectory=(\S+)`)[0])

	for _, files := range []string{"docs/how-to/*.md", "deploy/packaging/*.conf"} {
		for _, path := range find(files, `(?m)(?:file://|--data |^data *= )(/[a-z/]+)`) {
			if !slices.Contains(writable, path) {
				t.Errorf("%s has %s, but the unit allows only %s", files, path, writable)
			}
		}
	}
}
