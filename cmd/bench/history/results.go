package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"text/tabwriter"

	"chorale/internal/disk"
)

// The benchmark grows one node's history in steps, and measures the same recoveries after each. This file saves and
// prints the results. A later run with the same -work directory loads them and continues.

// results is the format of the JSON files.
type results struct {
	Stream string `json:"stream"`
	Steps  []step `json:"steps"`
}

// step has the measurements at one length of the history.
type step struct {
	Messages     uint64     `json:"messages"`
	Version      string     `json:"version"`
	Flags        []string   `json:"flags,omitempty"`
	Growth       growth     `json:"growth"`
	Backlog      uint64     `json:"backlog"` // above 0 if compaction was stuck
	Layout       layout     `json:"layout"`
	StartSeconds float64    `json:"start_seconds"`
	Recoveries   []recovery `json:"recoveries"`
	Stalled      *stalled   `json:"stalled,omitempty"`
}

// growth is the cost of the messages that a step has added, including their compaction.
type growth struct {
	Messages      uint64  `json:"messages"`
	PayloadBytes  uint64  `json:"payload_bytes"`
	Seconds       float64 `json:"seconds"`
	SettleSeconds float64 `json:"settle_seconds"`
	CPUSeconds    float64 `json:"cpu_seconds"`
	PeakBacklog   uint64  `json:"peak_backlog"`
	WrittenBytes  uint64  `json:"written_bytes"`
	PeakBytes     uint64  `json:"peak_memory_bytes"`
}

// layout describes the node's data files after compaction.
type layout struct {
	Files       int    `json:"files"`
	Bytes       uint64 `json:"bytes"`
	ColdBytes   uint64 `json:"cold_bytes,omitempty"` // only in the object store
	Runs        int    `json:"runs"`                 // ranges with several files
	InStores    uint64 `json:"messages_in_stores"`   // of these runs
	Old         uint64 `json:"old_messages"`         // before the newest 2 GiB
	OldInStores uint64 `json:"old_messages_in_stores"`
}

// recovery is what some clients have received at the same time, and what that has cost the node.
type recovery struct {
	Name       string  `json:"name"`
	Filter     string  `json:"filter,omitempty"` // if there is only one
	Clients    int     `json:"clients"`
	Messages   uint64  `json:"messages"`
	Bytes      uint64  `json:"delivered_bytes"`
	Seconds    float64 `json:"seconds"` // of the slowest client
	TimedOut   bool    `json:"timed_out,omitempty"`
	CPUSeconds float64 `json:"cpu_seconds"`
	ReadBytes  uint64  `json:"read_bytes"`
	DiskBytes  uint64  `json:"disk_bytes"`
	DiskReads  uint64  `json:"disk_reads,omitempty"` // only root can count them
	IOPS       int     `json:"iops_limit,omitempty"`
	PeakBytes  uint64  `json:"peak_memory_bytes"`
	Requests   uint64  `json:"object_requests,omitempty"`
	// These two are the node's plan for reading its files, for up to explainedReaders clients.
	DecodedBytes uint64 `json:"decoded_bytes"`
	WantedBytes  uint64 `json:"wanted_bytes"`
}

// stalled has the resident memory of the node before and with stalled readers.
type stalled struct {
	Readers     int    `json:"readers"`
	BeforeBytes uint64 `json:"before_bytes"`
	AfterBytes  uint64 `json:"after_bytes"`
	PeakBytes   uint64 `json:"peak_bytes"`
}

func readResults(path string) (r results, err error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return r, err
	}
	if err := json.Unmarshal(b, &r); err != nil {
		return r, fmt.Errorf("%s is not a file that -json wrote: %w", path, err)
	}
	return r, nil
}

func (r *results) write(path string) error {
	b, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	return disk.WriteBytes(disk.OS(filepath.Dir(path)), ".", filepath.Base(path), append(b, '\n'))
}

// add appends a step. If the history hasn't grown, the step replaces the last one, and keeps the cost of its growth.
func (r *results) add(s step) {
	if last := len(r.Steps) - 1; last >= 0 && r.Steps[last].Messages == s.Messages {
		s.Growth = r.Steps[last].Growth
		r.Steps = r.Steps[:last]
	}
	r.Steps = append(r.Steps, s)
}

// print prints step i.
func (r *results) print(w io.Writer, i int) {
	s := r.Steps[i]
	l, g := s.Layout, s.Growth
	fmt.Fprintf(w, "\n== %s messages\n", commas(s.Messages))

	if g.Messages > 0 {
		var payload, written, messages uint64
		for _, earlier := range r.Steps[:i+1] {
			payload += earlier.Growth.PayloadBytes
			written += earlier.Growth.WrittenBytes
			messages += earlier.Growth.Messages
		}
		fmt.Fprintf(w, "publishing: %s messages per second, then %.0f s of compaction; peak memory %d MiB\n",
			commas(uint64(float64(g.Messages)/g.Seconds)), g.SettleSeconds, g.PeakBytes>>20)
		fmt.Fprintf(w, "node CPU for both: %.1f s; largest backlog of compaction: %d\n", g.CPUSeconds, g.PeakBacklog)
		fmt.Fprintf(w, "written in all steps, with the log: %s bytes per byte of payload, %s per message\n",
			ratio(written, payload), ratio(written, messages))
	}
	if s.Backlog > 0 {
		fmt.Fprintf(w, "COMPACTION IS STUCK with a backlog of %d: see the node's log, n1.log in -work\n", s.Backlog)
	}

	fmt.Fprintf(w, "files: %d, with %s MiB and %d sorted runs\n", l.Files, commas(l.Bytes>>20), l.Runs)
	if l.ColdBytes > 0 {
		fmt.Fprintf(w, "only in the object store: %s MiB\n", commas(l.ColdBytes>>20))
	}
	fmt.Fprintf(w, "messages in subtree stores: %s %%", ratio(100*l.InStores, s.Messages))
	if l.Old > 0 {
		fmt.Fprintf(w, ", and %s %% without the newest 2 GiB", ratio(100*l.OldInStores, l.Old))
	}
	fmt.Fprintln(w)

	if len(s.Recoveries) == 0 {
		return
	}
	fmt.Fprintf(w, "start of the node: %.1f s\n", s.StartSeconds)
	if x := s.Stalled; x != nil {
		fmt.Fprintf(w, "%d stalled readers add %d MiB to %d MiB; at the peak, %d MiB\n", x.Readers,
			int64(x.AfterBytes-x.BeforeBytes)>>20, x.BeforeBytes>>20, int64(x.PeakBytes-x.BeforeBytes)>>20)
	}

	fmt.Fprintln(w)
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintf(t, "%-29s\tclients\tmessages\tMB\tseconds\tnode CPU\tMB read\tMB from disk\tread ÷ MB\t"+
		"decoded ÷ wanted\tpeak MiB\t\n", "recovery")
	for _, x := range s.Recoveries {
		note := ""
		if x.DiskReads > 0 {
			note += fmt.Sprintf("  %s disk reads", commas(x.DiskReads))
		}
		if x.IOPS > 0 {
			note += fmt.Sprintf("  at most %d reads per second", x.IOPS)
		}
		if x.Requests > 0 {
			note += fmt.Sprintf("  %s requests to the object store", commas(x.Requests))
		}
		if x.TimedOut {
			note += "  TIMED OUT"
		}
		fmt.Fprintf(t, "%-29s\t%d\t%s\t%.3f\t%.3f\t%.2f\t%.3f\t%.1f\t%s\t%s\t%d\t%s\n", x.Name, x.Clients,
			commas(x.Messages), mb(x.Bytes), x.Seconds, x.CPUSeconds, mb(x.ReadBytes), mb(x.DiskBytes),
			ratio(x.ReadBytes, x.Bytes), ratio(x.DecodedBytes, x.WantedBytes), x.PeakBytes>>20, note)
	}
	t.Flush()
}

func mb(bytes uint64) float64 { return float64(bytes) / 1e6 }

func ratio(a, b uint64) string {
	if b == 0 {
		return "-"
	}
	return fmt.Sprintf("%.2f", float64(a)/float64(b))
}

// commas formats a number with separators for the thousands.
func commas(n uint64) string {
	if n < 1000 {
		return strconv.FormatUint(n, 10)
	}
	return fmt.Sprintf("%s,%03d", commas(n/1000), n%1000)
}
