package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"chorale/client"
	"chorale/cmd/bench/crowd"
	"chorale/internal/tsv"
	"chorale/jepsen/procs"
)

const (
	crowdClients = 1000
	crowdRate    = 1000 // new messages per second
	// Each client recovers a subtree at this depth, such as haikuports/media-libs/libsdl2/**.
	crowdLevels = 3
	// A few huge subtrees have most of the sample. With them, the crowd's time would be that of its largest reader.
	maxPartMessages = 1000
)

// showCrowd runs the drill of "chorale bench crowd", with the sample as its history.
func showCrowd(ctx context.Context, c *procs.Cluster, binary string, stream []tsv.Line) error {
	connections, err := crowd.MaxConnections()
	if err != nil {
		return err
	}
	clients := min(crowdClients, connections/len(c.Nodes))
	if clients < crowdClients {
		fmt.Printf("\nThe hard limit of open files (ulimit -Hn) allows only %d clients. For %s, raise it to 4096.\n",
			clients, count(crowdClients))
	}
	parts := largestSubtrees(stream, clients)
	if len(parts) == 0 {
		return fmt.Errorf("the sample has no small subtree at level %d", crowdLevels)
	}

	conn, err := dial(c.Nodes...)
	if err != nil {
		return err
	}
	defer conn.Close()
	addresses := conn.Addresses()

	// The addresses are known to be right, and a slow machine must not fail the demo.
	cluster := crowd.GRPC{Addresses: addresses, Options: client.Options{ConnectTimeout: -1, OnWait: ignoreWait}}

	// The drill's second process must not use the settings for the user's own cluster.
	for _, variable := range os.Environ() {
		if name, _, _ := strings.Cut(variable, "="); strings.HasPrefix(name, "CHORALE_") {
			os.Unsetenv(name)
		}
	}

	fmt.Printf("\nA crowd: %s clients connect at once. Each recovers its own subtree and stays subscribed,\n"+
		"while %s new messages per second keep coming. The clients and the nodes share this machine.\n\n",
		count(len(parts)), count(crowdRate))
	quarters := 0
	report, err := crowd.Run(ctx, conn, crowd.Options{
		Parts:     parts,
		Transport: cluster,
		Prefix:    "crowd",
		Rate:      crowdRate,
		Size:      128,
		Baseline:  800 * time.Millisecond,
		Timeout:   time.Hour, // the demo has its own limit
		// The probe publishes the new messages and measures their latencies. In this process, the crowd would delay it.
		Probe: crowd.Subprocess(binary, "bench", "crowd", "--addr", strings.Join(addresses, ",")),
		Progress: func(live int, elapsed time.Duration) {
			if reached := 4 * live / len(parts); reached > quarters {
				quarters = reached
				step(time.Now().Add(-elapsed), "%5s clients are live", count(live))
			}
		},
	})
	if err != nil {
		return err
	}

	fmt.Println()
	return cmp.Or(report.WriteTable(os.Stdout), report.Err())
}

// largestSubtrees returns the n subtrees that have the most messages, up to maxPartMessages.
func largestSubtrees(stream []tsv.Line, n int) (parts []crowd.Part) {
	subtrees := map[string][]*tsv.Line{}
	for i, line := range stream {
		if levels := strings.SplitN(line.Topic, "/", crowdLevels+1); len(levels) >= crowdLevels {
			root := strings.Join(levels[:crowdLevels], "/")
			subtrees[root] = append(subtrees[root], &stream[i])
		}
	}
	maps.DeleteFunc(subtrees, func(_ string, lines []*tsv.Line) bool { return len(lines) > maxPartMessages })

	roots := slices.SortedFunc(maps.Keys(subtrees), func(a, b string) int {
		return cmp.Or(len(subtrees[b])-len(subtrees[a]), cmp.Compare(a, b))
	})

	for _, root := range roots[:min(n, len(roots))] {
		lines := subtrees[root]
		parts = append(parts, crowd.Part{
			Filter:   root + "/**",
			Messages: len(lines),
			Message:  func(i int, buf []byte) (string, []byte) { return lines[i].Topic, lines[i].Payload(buf, payloadCap) },
		})
	}
	return parts
}
