package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// readLogs passes the new lines of the logs to the journal. Call it from one goroutine at a time.
func (r *rig) readLogs() {
	names, _ := filepath.Glob(filepath.Join(r.dir, "*.log")) // the pattern is valid
	for _, name := range names {
		source := strings.TrimSuffix(filepath.Base(name), ".log")
		fresh, err := readFrom(name, r.sampler.logOffsets[name])
		if err != nil {
			r.note(kindWrong, source, err.Error(), r.now())
		}
		fresh = fresh[:bytes.LastIndexByte(fresh, '\n')+1]
		r.sampler.logOffsets[name] += int64(len(fresh))
		for line := range strings.Lines(string(fresh)) {
			r.logLine(source, strings.TrimSpace(line))
		}
	}
}

func readFrom(name string, offset int64) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if _, err := f.Seek(offset, io.SeekStart); err != nil {
		return nil, err
	}
	return io.ReadAll(f)
}

// logLine records a line of a node or of the mirror. A line that isn't JSON, such as a panic, counts as a warning.
func (j *journal) logLine(source, line string) {
	n := note{Kind: kindLog, Source: source, Text: line, First: j.now(), Last: j.now()}
	var fields map[string]any
	if json.Unmarshal([]byte(line), &fields) != nil {
		j.record(n, line)
		return
	}
	if at, err := time.Parse(time.RFC3339Nano, fmt.Sprint(fields["@timestamp"])); err == nil {
		n.First, n.Last = at.Sub(j.start), at.Sub(j.start)
	}
	gist := fmt.Sprint(fields["@message"])
	if progress, ok := fields["event"].(string); ok && fields["@level"] == nil {
		n.Kind = kindInfo
		j.record(n, progress)
		return
	}
	// An erasure disconnects the device of a customer, and the load does that all the time.
	erased := fields["reason"] == "evicted" && strings.HasPrefix(fmt.Sprint(fields["client"]), "customer")
	if fields["@level"] == "info" || fields["@level"] == "debug" || erased {
		n.Kind = kindInfo
	}
	n.Text = strings.ToUpper(fmt.Sprint(fields["@level"])) + " " + gist
	for _, key := range slices.Sorted(maps.Keys(fields)) {
		if !strings.HasPrefix(key, "@") {
			n.Text += fmt.Sprintf(" %s=%v", key, fields[key])
		}
	}
	j.record(n, gist)
}
