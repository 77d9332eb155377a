// Command demo shows Chorale with real processes: it publishes a sample stream to three nodes, kills the
// leader in the middle, shows the result of compaction, and compares what each node delivers with what was sent. Then
// a crowd of clients recovers, and a new node replaces an old one, both while publishing goes on. The demo fails on any
// difference.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"chorale/client"
	"chorale/internal/tsv"
	"chorale/jepsen/procs"
)

// payloadCap is the longest payload in bytes.
const payloadCap = 1024

func main() {
	binary := flag.String("chorale", "bin/chorale", "the chorale `program`")
	data := flag.String("data", "internal/tsv/testdata/forge.tsv.zst", "the `file` with the sample stream")
	limit := flag.Duration("limit", 3*time.Minute, "give up after this time")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, *limit)
	defer cancel()

	if err := run(ctx, *binary, *data); err != nil {
		if errors.Is(ctx.Err(), context.Canceled) {
			err = errors.New("interrupted; the nodes are stopped and their data is deleted")
		}
		fmt.Fprintf(os.Stderr, "\ndemo: %v\n", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, binary, data string) (err error) {
	begun := time.Now()
	dir, err := os.MkdirTemp("", "chorale-demo-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	c, err := procs.New(binary, dir, 3, smallFiles...)
	if err != nil {
		return err
	}
	defer func() {
		if err != nil && ctx.Err() == nil {
			c.PrintLogs(os.Stderr)
		}
		c.Stop()
	}()

	stream, err := load(data)
	if err != nil {
		return err
	}
	fmt.Printf("Three nodes on this machine, and %s messages: changes in 13 public repositories.\n\n", count(len(stream)))

	if err := c.Start(ctx); err != nil {
		return err
	}
	leader, err := c.Leader(ctx)
	if err != nil {
		return err
	}
	step(begun, "the nodes have formed a cluster and elected %s", leader.Name)

	killed, err := publishAll(ctx, c, stream)
	if err != nil {
		return err
	}

	restarted := time.Now()
	for _, n := range c.Nodes {
		if err := n.AwaitReady(ctx, uint64(len(stream))); err != nil {
			return err
		}
	}
	step(restarted, "%s has caught up", killed.Name)

	if err := showCompaction(ctx, c); err != nil {
		return err
	}

	fmt.Printf("\nThree recoveries, each from a different node. Every message is compared with what was published:\n\n")
	others := slices.DeleteFunc(slices.Clone(c.Nodes), func(n *procs.Node) bool { return n == killed })
	for i, filter := range []string{"packer/website/**", "moby/**", "**"} {
		from := append(others, killed)[i]
		if err := recoverFrom(ctx, from, stream, filter); err != nil {
			return fmt.Errorf("%s from %s: %w", filter, from.Name, err)
		}
	}

	if err := showCrowd(ctx, c, binary, stream); err != nil {
		return fmt.Errorf("the crowd: %w", err)
	}

	if err := showMembers(ctx, c, killed, stream); err != nil {
		return fmt.Errorf("changing the members: %w", err)
	}

	fmt.Printf("\nEvery acknowledged message is there once and in order, even after a crash and on a new node.\n"+
		"The demo took %.0f s. To try a crowd on your own cluster, run \"chorale bench crowd\".\n",
		time.Since(begun).Seconds())
	return nil
}

// dial returns a client that uses only the given nodes. Unlike with procs.Dial, its calls outlast elections.
// Every step needs that, because a busy machine can cause an election at any time.
func dial(nodes ...*procs.Node) (*client.Client, error) {
	var addresses []string
	for _, n := range nodes {
		addresses = append(addresses, n.API)
	}

	return client.Dial(addresses, client.Options{
		Nodes:          client.GivenOnly,
		ConnectTimeout: -1,
		GiveUpAfter:    time.Hour, // the demo has its own limit
		OnWait:         ignoreWait,
	})
}

// ignoreWait keeps a thousand clients from each logging an election. The demo prints the longest waits itself.
func ignoreWait(client.Wait) {}

// step prints what has happened, and how long it took.
func step(begun time.Time, format string, args ...any) {
	fmt.Printf("%6.2f s  %s\n", time.Since(begun).Seconds(), fmt.Sprintf(format, args...))
}

// count formats a number with separators for the thousands.
func count(n int) string {
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%s,%03d", count(n/1000), n%1000)
}

func load(path string) (stream []tsv.Line, err error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	for line, err := range tsv.Lines(f) {
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		stream = append(stream, line)
	}
	return stream, nil
}
