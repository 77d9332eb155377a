package main

import (
	"bytes"
	"io"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
)

// The commands serve and dev log through this queue. If the reader of stderr stalls, a direct write would block each
// goroutine that logs, and so the node. Losing lines is the smaller harm.

// logQueueSize is the number of lines that are buffered while the output is slow.
const logQueueSize = 4096

// logQueue is a log output that never blocks. One goroutine writes the lines to the real output. If the queue
// is full, lines are dropped, and a warning with their count is logged when the output recovers. A logQueue is
// safe for concurrent use.
type logQueue struct {
	out     io.Writer
	entries chan logEntry
	dropped atomic.Int64 // since the last line that was queued

	// Only run uses these fields.
	notice hclog.Logger // formats the warning about dropped lines into the text buffer
	text   bytes.Buffer
	missed int64 // dropped lines that are not reported yet
}

type logEntry struct {
	line    []byte
	dropped int64         // number of lines dropped just before this entry
	flushed chan struct{} // if not nil, this is a flush request: close it instead of writing a line
}

// newLogQueue returns a queue that writes to out. Its goroutine never ends. If json is true, the warning about
// dropped lines is formatted as JSON.
func newLogQueue(out io.Writer, json bool) *logQueue {
	q := &logQueue{out: out, entries: make(chan logEntry, logQueueSize)}
	q.notice = hclog.New(&hclog.LoggerOptions{Name: "log", JSONFormat: json, Output: &q.text})
	go q.run()
	return q
}

// Write queues a copy of the line, or drops it. It never fails.
func (q *logQueue) Write(line []byte) (int, error) {
	dropped := q.dropped.Swap(0)
	select {
	case q.entries <- logEntry{line: bytes.Clone(line), dropped: dropped}:
	default:
		q.dropped.Add(dropped + 1)
	}
	return len(line), nil
}

// Flush waits until all queued lines are written or the given time has passed.
func (q *logQueue) Flush(wait time.Duration) {
	late := time.NewTimer(wait)
	defer late.Stop()

	flushed := make(chan struct{})
	dropped := q.dropped.Swap(0)
	select {
	case q.entries <- logEntry{flushed: flushed, dropped: dropped}:
	case <-late.C:
		q.dropped.Add(dropped)
		return
	}

	select {
	case <-flushed:
	case <-late.C:
	}
}

func (q *logQueue) run() {
	for e := range q.entries {
		q.missed += e.dropped
		if q.missed > 0 {
			q.text.Reset()
			q.notice.Warn("log lines are missing here, because the output was too slow", "lines", q.missed)
			if _, err := q.out.Write(q.text.Bytes()); err == nil {
				q.missed = 0
			}
		}

		if e.flushed != nil {
			close(e.flushed)
		} else if _, err := q.out.Write(e.line); err != nil {
			q.missed++
		}
	}
}
