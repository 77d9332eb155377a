package cli

import (
	"cmp"
	"encoding/json"
	"io"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/schollz/progressbar/v3"
	"golang.org/x/term"

	"chorale/internal/human"
)

// Bytes formats a size with a suitable binary unit, such as 1.5 MiB.
func Bytes(n uint64) string { return human.Size(n) }

// Count formats a number with thousands separators.
func Count(n uint64) string {
	s := strconv.FormatUint(n, 10)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}

// Plural formats a count with a noun, such as "1 file" or "2 files".
func Plural[N int | uint32 | uint64](n N, what string) string {
	if n != 1 {
		what += "s"
	}
	return Count(uint64(n)) + " " + what
}

// Output is a command's stdout. It remembers the first failure, so that a command whose output is incomplete can't
// succeed, even if it has ignored the error.
type Output struct {
	w      io.Writer
	failed atomic.Pointer[error]
}

// Watch returns an Output that writes to w.
func Watch(w io.Writer) *Output { return &Output{w: w} }

// Write implements io.Writer.
func (o *Output) Write(b []byte) (int, error) {
	n, err := o.w.Write(b)
	if err != nil && len(b) > 0 {
		o.failed.CompareAndSwap(nil, new(err))
	}
	return n, err
}

// Err returns the first error of Write, or nil.
func (o *Output) Err() error {
	if err := o.failed.Load(); err != nil {
		return *err
	}
	return nil
}

// File returns the file behind a command's stdin, stdout or stderr, if there is one.
func File(stream any) (*os.File, bool) {
	switch s := stream.(type) {
	case *Output:
		stream = s.w
	case escaper:
		stream = s.w
	}
	f, ok := stream.(*os.File)
	return f, ok
}

// IsTerminal reports whether a command's stdin, stdout or stderr is a terminal.
func IsTerminal(stream any) bool {
	f, ok := File(stream)
	return ok && term.IsTerminal(int(f.Fd()))
}

// JSON prints v as an indented object. Convert a protobuf message with api.Object before you pass it to JSON.
func JSON(w io.Writer, v any) error {
	e := JSONEncoder(w)
	e.SetIndent("", "  ")
	return e.Encode(v)
}

// JSONEncoder returns the encoder for all JSON that a command prints. It writes one line per value.
func JSONEncoder(w io.Writer) *json.Encoder {
	e := json.NewEncoder(jsonEscaper{w})
	e.SetEscapeHTML(false)
	return e
}

// Report prints a report as JSON or as a table.
func Report(w io.Writer, r interface{ WriteTable(io.Writer) error }, asJSON bool) error {
	if asJSON {
		return JSON(w, r)
	}
	return r.WriteTable(w)
}

// Progress is a progress bar on a terminal. It is safe for concurrent use. The zero value prints nothing.
type Progress struct{ bar *progressbar.ProgressBar }

// NewProgress returns a bar, or the zero value if w is not a terminal. A total of 0 means unknown.
func NewProgress(w io.Writer, total int64, unit string) *Progress {
	if !IsTerminal(w) {
		return &Progress{}
	}

	terminal, _ := File(w) // the bar needs its control characters
	return &Progress{progressbar.NewOptions64(cmp.Or(total, -1),
		progressbar.OptionSetWriter(terminal),
		progressbar.OptionShowCount(),
		progressbar.OptionShowIts(),
		progressbar.OptionSetItsString(unit),
		progressbar.OptionThrottle(100*time.Millisecond),
		progressbar.OptionClearOnFinish(),
		progressbar.OptionSetWidth(24),
	)}
}

// Add advances the bar by n.
func (p *Progress) Add(n int) {
	if p.bar != nil {
		_ = p.bar.Add(n)
	}
}

// SetOf sets the progress to n out of total.
func (p *Progress) SetOf(n, total int64) {
	if p.bar != nil {
		p.bar.ChangeMax64(total)
		_ = p.bar.Set64(n)
	}
}

// Close removes the bar from the terminal. The bar reappears at the next update.
func (p *Progress) Close() {
	if p.bar != nil {
		_ = p.bar.Clear()
	}
}
