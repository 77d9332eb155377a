package e2e

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"path/filepath"
	"slices"
	"strings"

	"chorale/api"
	clientadmin "chorale/client/admin"
	"chorale/internal/disk"
	"chorale/jepsen/chaos/admin"
	"chorale/jepsen/procs"
	"chorale/segments/files"
	"chorale/segments/format"
)

// Directories in a data directory.
const (
	segmentsDir  = "segments"
	snapshotsDir = "raft/snapshots"
)

// awaitIdle waits until checkIdle succeeds, and then lets each node verify its files.
func (c *cluster) awaitIdle() {
	c.t.Helper()
	c.eventually("idle nodes", c.checkIdle)
	c.verifyAll()
}

// verifyAll checks that all files are intact, and that no node built a file that differs from the cluster's.
func (c *cluster) verifyAll() {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	for _, n := range c.Nodes {
		list, err := verify(ctx, n, true)
		c.must(err)
		for _, f := range list {
			if f.State == api.FileCheck_BAD {
				c.t.Errorf("%s has a damaged file: %s: %s", n.Name, f.Name, f.Why)
			}
		}
		metrics, err := metricsOf(ctx, n)
		c.must(err)
		if want := "\nchorale_data_mismatches_total 0\n"; !strings.Contains(metrics, want) {
			c.t.Errorf("metrics of %s: want %q", n.Name, want)
		}
	}
}

func metricsOf(ctx context.Context, n *procs.Node) (string, error) {
	o, err := n.ClientOptions()
	if err != nil {
		return "", err
	}
	scheme := "http://"
	if o.TLS != nil {
		scheme = "https://"
	}

	q, err := http.NewRequestWithContext(ctx, http.MethodGet, scheme+n.HTTP+"/metrics", nil)
	if err != nil {
		return "", err
	}
	r, err := (&http.Transport{TLSClientConfig: o.TLS, DisableKeepAlives: true}).RoundTrip(q)
	if err != nil {
		return "", err
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	return string(b), err
}

// checkIdle returns an error unless all nodes are ready, build nothing, and have the files of the same
// manifest and no others.
func (c *cluster) checkIdle(ctx context.Context) error {
	var first []string
	for i, n := range c.Nodes {
		list, err := verify(ctx, n, false)
		if err != nil {
			return fmt.Errorf("%s: %w", n.Name, err)
		}
		var want []string
		for _, f := range list {
			if f.State != api.FileCheck_HERE {
				return fmt.Errorf("%s: %s is %s", n.Name, f.Name, f.State)
			}
			want = append(want, f.Name)
		}
		slices.Sort(want)
		if i == 0 {
			first = want
		} else if !slices.Equal(first, want) {
			return fmt.Errorf("the manifest of %s has %q, that of %s %q", n.Name, want, c.Nodes[0].Name, first)
		}
		got, unfinished, err := dataFiles(n)
		if err != nil {
			return err
		}
		if !slices.Equal(got, want) || len(unfinished) > 0 {
			return fmt.Errorf("%s has the files %q and unfinished ones %q, its manifest has %q", n.Name, got, unfinished, want)
		}
		if err := checkStatus(ctx, n); err != nil {
			return fmt.Errorf("%s: %w", n.Name, err)
		}
	}
	return nil
}

func checkStatus(ctx context.Context, n *procs.Node) error {
	c, err := procs.Dial(n)
	if err != nil {
		return err
	}
	defer c.Close()
	s, err := clientadmin.New(c).Status(ctx, n.API)
	if err == nil && s.NotReady != "" {
		err = errors.New(s.NotReady)
	}
	if err == nil && s.History.Job != 0 {
		err = fmt.Errorf("compaction job %d isn't done", s.History.Job)
	}
	return err
}

// dataFiles returns the names of a node's data files, and of unfinished or quarantined files anywhere
// in its data directory.
func dataFiles(n *procs.Node) (data, unfinished []string, err error) {
	err = filepath.WalkDir(n.Dir, func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil // deleted meanwhile
		}
		if err != nil || d.IsDir() {
			return err
		}
		_, _, ok := format.RangeOf(d.Name())
		switch dir := filepath.Base(filepath.Dir(path)); {
		case dir == segmentsDir && ok:
			data = append(data, d.Name())
		case dir == segmentsDir, dir == files.DownloadsDir, filepath.Ext(path) == disk.TempSuffix:
			unfinished = append(unfinished, d.Name())
		}
		return nil
	})
	slices.Sort(data)
	return data, unfinished, err
}

// verify returns the files in a node's manifest and their state. If deep is set, the node reads them.
func verify(ctx context.Context, n *procs.Node, deep bool) ([]*api.FileCheck, error) {
	c, err := procs.Dial(n)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	return admin.Files(ctx, c, deep)
}
