package cli

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"

	"chorale/internal/message"
	"chorale/internal/textfile"
	"chorale/internal/topic"

	"github.com/spf13/cobra"
)

// MaxLineBytes limits the length of a line on stdin. It leaves room for the largest payload plus a topic.
const MaxLineBytes = message.MaxPayloadBytes + 2048

var errUTF16 = errors.New("stdin begins with the byte order mark of UTF-16: convert text with iconv -f UTF-16 -t " +
	"UTF-8, or put binary data into payload_base64 of a JSON line")

// Lines yields the lines of the input, without LF or CR LF, and without a byte order mark before the first one. It
// refuses UTF-16 instead of decoding it, because a binary payload can begin with the same bytes. It stops after
// yielding an error. When ctx ends, it stops at once with the error of ctx, even if a read is blocked.
func Lines(ctx context.Context, in io.Reader) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		for line, err := range LongLines(Interruptible(ctx, in), MaxLineBytes) {
			if !yield(string(line), err) {
				return
			}
		}
	}
}

// LongLines is like Lines, with another limit for the bytes of a line. A line is valid until the next one.
func LongLines(in io.Reader, limit int) iter.Seq2[[]byte, error] {
	return func(yield func([]byte, error) bool) {
		for lines := NewLineReader(in, limit); ; {
			line, err := lines.Next()
			switch {
			case err == io.EOF:
				return
			case errors.As(err, new(tooLong)):
				err = fmt.Errorf("line %d of stdin: %w", lines.Number, err)
			case lines.Number == 1 && textfile.IsUTF16(string(line)):
				line, err = nil, errUTF16
			case lines.Number == 1:
				line = bytes.TrimPrefix(line, []byte(textfile.Mark))
			}
			if !yield(line, err) || err != nil {
				return
			}
		}
	}
}

// LineReader reads lines of a limited length. A bufio.Scanner would take quadratic time for a long line from a pipe,
// because it searches the whole line again after each read.
type LineReader struct {
	Number uint64 // of the line that Next has returned or refused, from 1
	HadCR  bool   // that line has ended with CR LF
	in     *bufio.Reader
	limit  int
}

// NewLineReader returns a reader that refuses a line of limit bytes or more.
func NewLineReader(in io.Reader, limit int) *LineReader {
	return &LineReader{in: bufio.NewReaderSize(in, 64<<10), limit: limit}
}

type tooLong int

func (limit tooLong) Error() string {
	return fmt.Sprintf("at most %s are allowed", message.Size(limit))
}

// Next returns the next line without LF or CR LF, or io.EOF after the last one. The line is valid until the next call.
func (r *LineReader) Next() ([]byte, error) {
	r.Number++
	var parts [][]byte
	for size := 0; ; {
		part, err := r.in.ReadSlice('\n')
		part = bytes.TrimSuffix(part, []byte("\n"))
		size += len(part)
		switch {
		case size >= r.limit:
			return nil, tooLong(r.limit)
		case err == bufio.ErrBufferFull:
			parts = append(parts, bytes.Clone(part))
			continue
		case err != nil && (err != io.EOF || size == 0): // after a failed read, the rest is not a whole line
			return nil, err
		case parts != nil:
			part = bytes.Join(append(parts, part), nil)
		}
		part, r.HadCR = bytes.CutSuffix(part, []byte("\r"))
		return part, nil
	}
}

// Interruptible returns a reader whose calls fail when ctx ends. Reading a terminal or a pipe can't be
// interrupted, so a separate goroutine reads the input. That goroutine may block until the process exits.
func Interruptible(ctx context.Context, in io.Reader) io.Reader {
	r, w := io.Pipe()
	go func() {
		_, err := io.Copy(w, in)
		w.CloseWithError(err)
	}()
	context.AfterFunc(ctx, func() { w.CloseWithError(ctx.Err()) })
	return r
}

// Filters requires at least min arguments, all of them valid filters.
func Filters(min int) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) == 0 {
			return cobra.MinimumNArgs(min)(cmd, args)
		}
		if _, err := topic.ParseFilters(args...); err != nil {
			return &UsageError{err}
		}
		return nil
	}
}

// AddYes adds --yes, which makes Confirm and ConfirmWord skip the prompt. The flag works only on the command line. If
// the environment or the config file could set it, every deletion would be confirmed automatically.
func AddYes(cmd *cobra.Command) {
	cmd.Flags().BoolP("yes", "y", false, "do not ask for confirmation")
}

// Confirm asks a question on stderr. It returns nil if the first line of stdin is y or yes.
func Confirm(cmd *cobra.Command, question string) error {
	return ask(cmd, question+" [y/N] ", func(answer string) bool {
		return strings.EqualFold(answer, "y") || strings.EqualFold(answer, "yes")
	})
}

// ConfirmWord is like Confirm, but the user must type the given word. This prevents confirming out of habit.
func ConfirmWord(cmd *cobra.Command, question, word string) error {
	return ask(cmd, question+": ", func(answer string) bool { return answer == word })
}

func ask(cmd *cobra.Command, prompt string, confirms func(answer string) bool) error {
	if yes, err := cmd.Flags().GetBool("yes"); yes || err != nil {
		return err
	}

	if name, _ := cmd.Flags().GetString("context"); name != "" && name != NoContext {
		fmt.Fprintf(cmd.ErrOrStderr(), "You are using context %s (%s).\n", name, cmd.Flag("addr").Value)
	}
	fmt.Fprint(cmd.ErrOrStderr(), prompt)

	answer, err := "", errors.New("no answer on stdin: nothing was changed; use --yes to skip the prompt")
	for line, bad := range Lines(cmd.Context(), cmd.InOrStdin()) {
		answer, err = strings.TrimSpace(line), bad
		break
	}
	if err != nil || !IsTerminal(cmd.InOrStdin()) {
		fmt.Fprintln(cmd.ErrOrStderr()) // end the prompt's line, because no terminal echoed a newline
	}

	if err == nil && !confirms(answer) {
		return fmt.Errorf("not confirmed, the answer was %.40q: nothing was changed", answer)
	}
	return err
}
