package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/disk"
	"chorale/internal/ports"
	"chorale/node/replica/datadir"
	"chorale/node/transport/secure"

	"github.com/hashicorp/go-hclog"
)

// TestBallast checks that a step of the start gets the space of the ballast, without waiting.
func TestBallast(t *testing.T) {
	path := t.TempDir()
	dir, err := datadir.Open(path, "a")
	if err != nil {
		t.Fatal(err)
	}
	defer dir.Close()
	if err := dir.KeepBallast(); err != nil {
		t.Fatal(err)
	}
	p := &process{log: hclog.NewNullLogger(), dir: dir}
	p.ctx, p.stop = context.WithCancel(t.Context())
	p.stop() // so that waiting fails
	err = p.withSpace(func() error {
		if _, err := os.Stat(filepath.Join(path, "ballast")); err == nil {
			return &os.PathError{Op: "write", Err: syscall.ENOSPC}
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
}

// TestStartOnFullDisk checks that a node waits for free space when it starts, and that it can still be stopped.
func TestStartOnFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, errno := range []string{"ENOSPC", "EDQUOT"} {
			files := disk.NewMem(1)
			if err := files.Fault(`on write "*" fail ` + errno); err != nil {
				t.Fatal(err)
			}
			p := &process{config: Config{ID: "a"}, startID: 1, log: hclog.NewNullLogger(), dir: &datadir.Dir{Files: files}}
			var end context.CancelFunc
			p.ctx, end = context.WithCancel(t.Context())
			begun := make(chan error, 1)
			go func() { begun <- p.saveStartID() }()
			time.Sleep(time.Hour)
			select {
			case err := <-begun:
				t.Fatalf("%s: it didn't wait: %v", errno, err)
			default:
			}
			files.ClearFaults()
			if err := <-begun; err != nil || p.dir.Identity().StartID() == 0 {
				t.Errorf("%s: with space again: %v, run %d", errno, err, p.dir.Identity().StartID())
			}
			if err := files.Fault(`on write "*" fail ` + errno); err != nil {
				t.Fatal(err)
			}
			go func() { begun <- p.saveStartID() }()
			end()
			if err := <-begun; !errors.Is(err, context.Canceled) {
				t.Errorf("%s: told to end: %v", errno, err)
			}
		}
	})
}

// TestHealthOnFullDisk checks that a node answers health checks while it waits, before and after it has bound its port.
func TestHealthOnFullDisk(t *testing.T) {
	for _, bound := range []bool{false, true} {
		// No other test can take a reserved port before the node listens on it.
		addresses, release, err := ports.Reserve(1)
		if err != nil {
			t.Fatal(err)
		}
		defer release()
		address := addresses[0]

		var port net.Listener
		p := &process{config: Config{HTTP: address}, log: hclog.NewNullLogger(), ctx: t.Context(), opening: true}
		p.tls = &secure.Transport{Mode: secure.Off}
		if bound {
			if port, err = net.Listen("tcp", address); err != nil {
				t.Fatal(err)
			}
			defer port.Close()
			p.web = &countingListener{Listener: port}
		}
		client, full := &http.Client{Timeout: time.Minute}, false
		err = p.withSpace(func() error {
			if full = !full; full {
				return &os.PathError{Op: "write", Err: syscall.ENOSPC}
			}
			for path, want := range map[string]string{"/healthz": "200 ok", "/readyz": "503 the disk is full"} {
				r, err := client.Get("http://" + address + path)
				if err != nil {
					return err
				}
				body, _ := io.ReadAll(r.Body)
				r.Body.Close()
				if got := fmt.Sprint(r.StatusCode, " ", string(body)); !strings.HasPrefix(got, want) {
					t.Errorf("%s: got %q, want %q", path, got, want)
				}
			}
			return nil
		})
		if err != nil {
			t.Fatalf("bound %v: %v", bound, err)
		}
		if bound { // the node's own server must get the next connection
			conn, err := net.Dial("tcp", address)
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			if conn, err = port.Accept(); err != nil {
				t.Fatal(err)
			}
			conn.Close()
		}
	}
}
