package backup

import (
	"context"
	"iter"
	"sync"

	"chorale/segments"
)

// Taking, verifying and restoring a backup all work through large files. This file counts their bytes for the display
// of progress, and lets the user interrupt them in the middle of a file.

// reportBytes is how many bytes of a file are processed between two reports.
const reportBytes = 4 << 20

// progress reports the progress within one file, and stops the work on it when ctx ends. It is safe for concurrent use.
type progress struct {
	ctx    context.Context
	size   int64
	report func(done int64)

	mu             sync.Mutex
	done, reported int64 // bytes of the file
}

// eachFile iterates over the files of a manifest. If report is not nil, it receives the progress in bytes, within and
// after each file. The calls don't overlap, but they can come from another goroutine.
func eachFile(
	ctx context.Context, m segments.Manifest, report func(done, total int64),
) iter.Seq2[segments.FileMeta, *progress] {
	return func(yield func(segments.FileMeta, *progress) bool) {
		var before, total int64
		for _, f := range m.Files {
			total += f.Bytes
		}

		for _, f := range m.Files {
			p := &progress{ctx: ctx, size: f.Bytes, report: func(done int64) {
				if report != nil {
					report(before+done, total)
				}
			}}
			if !yield(f, p) {
				return
			}
			p.report(f.Bytes)
			before += f.Bytes
		}
	}
}

// add counts bytes that were read or copied. It returns ctx.Err().
func (p *progress) add(bytes int64) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done += bytes
	if p.done-p.reported >= reportBytes && p.done < p.size {
		p.reported = p.done
		p.report(p.done)
	}
	return p.ctx.Err()
}

// Write implements io.Writer. It only counts the bytes.
func (p *progress) Write(b []byte) (int, error) { return len(b), p.add(int64(len(b))) }

// restart counts from the start of the file again. Reports resume when the count has passed the last one.
// A file is passed twice if the check of an existing copy fails, and it is then copied anew.
func (p *progress) restart() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.done = 0
}
