// Package tsv reads sample streams, which are text files with one message per line:
//
//	unix seconds <TAB> topic <TAB> size in bytes <TAB> short payload
//
// A file may be compressed with gzip or zstd. The third column is the size of the original message. Line.Payload
// generates a payload of this size.
package tsv

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"iter"
	"strconv"
	"strings"

	"chorale/internal/textfile"
	"chorale/internal/topic"

	"github.com/klauspost/compress/zstd"
)

// MaxLineBytes is the maximum length of a line.
const MaxLineBytes = 1 << 20

// Line is one message of a sample stream.
type Line struct {
	Number uint64 // line number, starting at 1
	Time   int64  // seconds since 1970 UTC
	Topic  string
	Size   int64  // size of the original payload in bytes
	Short  string // start of the payload
}

// LineError says what is wrong with a line.
type LineError struct {
	Number uint64
	Reason string
}

func (e *LineError) Error() string { return fmt.Sprintf("line %d: %s", e.Number, e.Reason) }

// Lines iterates over a stream, without its empty lines. For a malformed line, it yields a *LineError and continues.
// It stops after any other error.
func Lines(r io.Reader) iter.Seq2[Line, error] {
	return func(yield func(Line, error) bool) {
		text, err := Decompress(r)
		if err != nil {
			yield(Line{}, err)
			return
		}
		defer text.Close()

		in := bufio.NewReaderSize(textfile.Decode(text), MaxLineBytes)
		for number := uint64(1); ; number++ {
			line, err := next(in, number)
			if err == errEmpty {
				continue
			}
			if err == io.EOF || !yield(line, err) || (err != nil && !errors.As(err, new(*LineError))) {
				return
			}
		}
	}
}

var (
	errEmpty = errors.New("empty line")
	errCR    = errors.New("the lines end with CR alone: save the file with LF or CRLF")
)

// next returns the next line, or io.EOF after the last one.
func next(in *bufio.Reader, number uint64) (Line, error) {
	raw, err := in.ReadSlice('\n')
	if len(raw) == 0 && err == io.EOF {
		return Line{}, io.EOF
	}

	// Skip the rest of a line that is too long, so that the next call begins at a new line.
	tooLong := err == bufio.ErrBufferFull
	for err == bufio.ErrBufferFull {
		_, err = in.ReadSlice('\n')
	}
	switch {
	case err != nil && err != io.EOF:
		return Line{}, fmt.Errorf("after line %d: %w", number-1, err)
	case tooLong:
		return Line{}, &LineError{number, fmt.Sprintf("longer than %d bytes", MaxLineBytes)}
	}

	text := strings.TrimSuffix(strings.TrimSuffix(string(raw), "\n"), "\r")
	text = strings.TrimPrefix(text, textfile.Mark)
	switch wholeFile := number == 1 && err == io.EOF; {
	case strings.TrimSpace(text) == "":
		return Line{}, errEmpty
	case wholeFile && strings.Contains(text, "\r"): // all other lines would become the payload of the first
		return Line{}, errCR
	}

	line, reason := parse(text)
	if reason != "" {
		return Line{}, &LineError{number, reason}
	}
	line.Number = number
	return line, nil
}

// parse returns the line, or why it is malformed.
func parse(s string) (l Line, reason string) {
	columns := strings.SplitN(s, "\t", 4)
	if len(columns) != 4 {
		return l, fmt.Sprintf("%d columns, want 4 separated by tabs: seconds, topic, size, payload", len(columns))
	}

	var err error
	l.Time, err = strconv.ParseInt(columns[0], 10, 64)
	if err != nil {
		return l, fmt.Sprintf("time %q is not a whole number of seconds", columns[0])
	}

	l.Topic = columns[1]
	if err := topic.CheckPublishable(l.Topic); err != nil {
		return l, err.Error()
	}

	l.Size, err = strconv.ParseInt(columns[2], 10, 64)
	if err != nil || l.Size < 0 {
		return l, fmt.Sprintf("size %q is not a number of bytes", columns[2])
	}

	l.Short = columns[3]
	return l, ""
}

// Decompress returns a reader that decompresses r if it contains gzip or zstd data. Other data
// passes through unchanged.
func Decompress(r io.Reader) (io.ReadCloser, error) {
	in := bufio.NewReaderSize(r, 64<<10)
	head, err := in.Peek(4)
	if err != nil && err != io.EOF {
		return nil, err
	}

	switch {
	case bytes.HasPrefix(head, []byte{0x28, 0xb5, 0x2f, 0xfd}):
		d, err := zstd.NewReader(in, zstd.WithDecoderConcurrency(1))
		if err != nil {
			return nil, err
		}
		return d.IOReadCloser(), nil
	case bytes.HasPrefix(head, []byte{0x1f, 0x8b}):
		return gzip.NewReader(in)
	default:
		return io.NopCloser(in), nil
	}
}
