package cli

import (
	"bufio"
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
	return LongLines(ctx, in, MaxLineBytes)
}

// LongLines is like Lines, with another limit for the bytes of a line.
func LongLines(ctx context.Context, in io.Reader, limit int) iter.Seq2[string, error] {
	return func(yield func(string, error) bool) {
		s := bufio.NewScanner(Interruptible(ctx, in))
		s.Buffer(nil, limit)
		s.Split(func(data []byte, atEOF bool) (int, []byte, error) {
			return bufio.ScanLines(data, atEOF && s.Err() == nil) // after a failed read, the rest is not a whole line
		})

		n := 1
		for ; s.Scan(); n++ {
			line := s.Text()
			if n == 1 {
				if textfile.IsUTF16(line) {
					yield("", errUTF16)
					return
				}
				line = strings.TrimPrefix(line, textfile.Mark)
			}
			if !yield(line, nil) {
				return
			}
		}

		if err := s.Err(); errors.Is(err, bufio.ErrTooLong) {
			yield("", fmt.Errorf("line %d of stdin: at most %s are allowed", n, message.Size(limit)))
		} else if err != nil {
			yield("", err)
		}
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
