package main

import (
	"encoding/json"
	"fmt"
	"os/exec"

	"chorale/cmd/bench/tipbench"
	"chorale/compactor/layout"
)

// This file has the scenarios tip and split. They compare two methods of Chorale instead of two systems, and take their
// results from commands of the binary.

const sampleStream = repository + "/internal/tsv/testdata/forge.tsv.zst"

// readJSON runs a command with --json, and decodes its output.
func readJSON(result any, binary string, args ...string) error {
	out, err := output(exec.Command(binary, append(args, "--json")...))
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(out), result)
}

// tip compares the tip's indexes with a linear pass.
func (r run) tip(binary string) error {
	var report tipbench.Report
	err := readJSON(&report, binary, "bench", "tip", "--ring", fmt.Sprint(int(r.scale*256), "MiB"))
	for _, s := range report.Scenarios {
		r.label = tipLabel(s.Selectivity)
		r.record("linear pass, ns", s.LinearCPU)
		r.record("indexes, ns", s.IndexCPU)
	}
	return err
}

func tipLabel(selectivity float64) string { return fmt.Sprintf("tip, %g %%", 100*selectivity) }

// splitLabels names the results of `chorale split` for the sample stream, in the order of layout.Comparison.Outcomes.
var splitLabels = []string{
	"adaptive, as in Chorale", "none", "by three levels", "adaptive, with as many stores as three levels",
}

// split compares what an erasure rewrites, and what readers waste, under several splits of the sample stream.
func (r run) split(binary string) error {
	var c layout.Comparison
	if err := readJSON(&c, binary, "split", sampleStream, "--cap", fmt.Sprint(int(r.scale*5120), "B")); err != nil {
		return err
	}
	if len(c.Outcomes) != len(splitLabels) {
		return fmt.Errorf("chorale split has %d results, want %d", len(c.Outcomes), len(splitLabels))
	}

	r.add("sample: topics", float64(c.Readers))
	r.add("sample: bytes", float64(c.Root.Bytes))
	for _, w := range c.Waste {
		if w.Reads == "blocks" {
			r.add("mean waste, bytes: "+w.Split, float64(w.Sum.Wasted)/float64(c.Readers))
		}
	}
	for i, outcome := range c.Outcomes {
		r.label = splitLabels[i]
		r.record("stores", float64(outcome.Stores))
		r.record("rewritten, bytes", float64(outcome.Rewritten))
	}
	return nil
}
