package e2e

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chorale/api"
	"chorale/jepsen/chaos/traffic"
	"chorale/jepsen/procs"
	"chorale/segments/format"
)

// TestFlips flips a bit in each part of a segment and of a store on one of three running nodes. The node must report
// the damage and replace the file by an identical one. In every second case a client reads everything first, and must
// get every message unchanged.
func TestFlips(t *testing.T) {
	t.Parallel()
	c := newCluster(t, chorale, "--segment-size", "64KiB", "--store-size", "64KiB", "--compact-fan-out", "8", "--tip-size",
		"1MiB")
	c.publishAndWait(1)
	c.Stop()
	for _, n := range c.Nodes { // the files must stay as they are
		n.Flags = append(n.Flags, "--compact=false", "--scrub-every=0")
	}
	ctx, cancel := c.context()
	defer cancel()
	c.must(c.Start(ctx))
	c.publishAndWait(2)
	c.readAll()
	reader := 1
	for i, n := range c.Nodes {
		for _, merged := range []bool{true, false} {
			path, content := c.file(n, merged)
			for j, p := range c.parts(path, content) {
				c.flipBit(path, p.off+c.rng.Int64N(p.bytes))
				c.logf("flipped a bit in the %s of %s on %s", p.name, filepath.Base(path), n.Name)
				readFirst := (i+j)%2 == 0
				if readFirst {
					c.read(&traffic.Reader{ID: reader, Filters: []string{"**"}}, n)
					reader++
				}
				c.reportsDamage(n, path, readFirst)
				c.repairs(n, path, content)
			}
		}
	}
	c.check()
}

// publishAndWait publishes more messages than the tip can hold, and waits until all nodes are idle.
func (c *cluster) publishAndWait(publisher int) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	p, err := c.rec.NewPublisher(publisher, 4, c.shuffled()...)
	c.must(err)
	p.Payload = 4 << 10
	for range 600 {
		p.Publish(ctx, p.Draw())
	}
	c.close(p)
	c.awaitIdle()
}

// file returns the oldest file of a node, which is merged, or the newest, which isn't.
func (c *cluster) file(n *procs.Node, merged bool) (path string, content []byte) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	list, err := verify(ctx, n, false)
	c.must(err)
	f := list[len(list)-1]
	if merged {
		f = list[0]
	}
	path = filepath.Join(n.Dir, segmentsDir, f.Name)
	content, err = os.ReadFile(path)
	c.must(err)
	return path, content
}

type part struct {
	name       string
	off, bytes int64
}

// parts returns the parts of a data file. The blocks are listed three times.
func (c *cluster) parts(path string, content []byte) []part {
	c.t.Helper()
	f, err := format.Open(bytes.NewReader(content), int64(len(content)), path)
	c.must(err)
	out := []part{{"header", 0, format.HeaderBytes}, {"footer", f.Size - format.FooterBytes, format.FooterBytes}}
	for i, s := range f.Footer.Sections {
		out = append(out, part{format.Section(i).String(), s.Off, s.Bytes})
	}
	blocks := part{"blocks", format.HeaderBytes, f.Footer.Blocks}
	return append(out, blocks, blocks, blocks)
}

func (c *cluster) flipBit(path string, off int64) {
	c.t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	c.must(err)
	b := make([]byte, 1)
	_, err = f.ReadAt(b, off)
	c.must(err)
	b[0] ^= 1 << c.rng.IntN(8)
	_, err = f.WriteAt(b, off)
	c.must(err)
	c.must(f.Close())
}

// reportsDamage checks that a deep verification reports the file. If a client has read it before, the node may have
// repaired it, and then its log must have the file's name.
func (c *cluster) reportsDamage(n *procs.Node, path string, readBefore bool) {
	c.t.Helper()
	ctx, cancel := c.context()
	defer cancel()
	list, err := verify(ctx, n, true)
	c.must(err)
	var damaged []*api.FileCheck
	for _, f := range list {
		if f.State == api.FileCheck_BAD {
			damaged = append(damaged, f)
		}
	}
	name := filepath.Base(path)
	switch {
	case len(damaged) == 1 && damaged[0].Name == name && strings.Contains(damaged[0].Why, " at byte "):
	case len(damaged) == 0 && readBefore:
		log, err := n.Log()
		c.must(err)
		if !bytes.Contains(log, []byte(name)) {
			c.t.Errorf("the log of %s doesn't mention the damaged file %s", n.Name, name)
		}
	default:
		c.t.Errorf("damaged files of %s: got %v, want %s", n.Name, damaged, name)
	}
}

// repairs waits until a node has a file with its original content.
func (c *cluster) repairs(n *procs.Node, path string, want []byte) {
	c.t.Helper()
	c.eventually("repair of "+path, func(context.Context) error {
		got, err := os.ReadFile(path)
		if err == nil && !bytes.Equal(got, want) {
			err = errors.New("the content differs from the original")
		}
		return err
	})
	c.awaitReady(n)
}
