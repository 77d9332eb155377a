package node_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	. "chorale/node"
)

// TestLateDNS checks that a node waits until its own name resolves, and logs why.
func TestLateDNS(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	c.Advertise = "localhost"
	var asked atomic.Int32
	c.SetLookup(func(context.Context, string) ([]string, error) {
		if asked.Add(1) < 3 {
			return nil, errors.New("no such host")
		}
		return []string{"127.0.0.1"}, nil
	})
	boot(t, c)
	if log := logOf(c); !log.says("waiting for a host name to resolve") ||
		!log.says("setting=advertise name=localhost") {
		t.Error("the log doesn't say what the node waits for")
	}
}

// TestLateDNSInterrupted checks that a node can be stopped while it waits for DNS.
func TestLateDNSInterrupted(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	c.Advertise = "nowhere.invalid"
	ctx, cancel := context.WithCancel(t.Context())
	c.SetLookup(func(ctx context.Context, _ string) ([]string, error) {
		cancel()
		<-ctx.Done()
		return nil, ctx.Err()
	})
	ended := make(chan error, 1)
	go func() { ended <- Run(ctx, c) }()
	select {
	case err := <-ended:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(patience):
		t.Error("it is still waiting")
	}
}

// TestDanglingLink checks that a node refuses a link to a directory on a disk that isn't mounted.
func TestDanglingLink(t *testing.T) {
	t.Parallel()
	for _, where := range []string{".", "segments", "raft"} {
		c := single(t, filepath.Join(t.TempDir(), "data"))
		link := filepath.Join(c.Dir, where)
		if err := errors.Join(os.MkdirAll(filepath.Dir(link), 0o700), os.Symlink("/nowhere/disk", link)); err != nil {
			t.Fatal(err)
		}
		wants(t, refused(t, c), link+" is a link to /nowhere/disk", "mounted")
	}
}

// TestAdvertiseForms checks valid and invalid values of --advertise.
func TestAdvertiseForms(t *testing.T) {
	for advertise, valid := range map[string]bool{
		"": true, "::1": true, "10.0.0.1": true, "a.example": true,
		"[::1]": false, "a.example:80": false, ":80": false, "http://a": false, "a b": false, "a,b": false,
	} {
		c := DefaultConfig()
		c.ID, c.Dir, c.Advertise = "a", "a", advertise
		var bad *ConfigError
		if err := c.Validate(); (err == nil) != valid || err != nil && (!errors.As(err, &bad) || bad.Key != "advertise") {
			t.Errorf("%q: %v", advertise, err)
		}
	}
}

// TestQuietStartAndStop checks that normal starts and stops log no warnings. It fails if a new version of Raft or
// memberlist changes the text of its routine lines.
func TestQuietStartAndStop(t *testing.T) {
	t.Parallel()
	c := single(t, t.TempDir())
	c.LogLevel = "warn"
	for range 2 {
		_, stop := boot(t, c)
		if err := stop(); err != nil {
			t.Fatal(err)
		}
	}
	if log := logOf(c).String(); log != "" {
		t.Errorf("the log has\n%s", log)
	}
}
