package cli

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// run executes a command that asks, and returns what it printed to stderr.
func run(ctx context.Context, in io.Reader, ask func(*cobra.Command) error, args ...string) (string, error) {
	var errs bytes.Buffer
	cmd := &cobra.Command{
		Use:           "delete",
		SilenceErrors: true,
		SilenceUsage:  true,
		RunE:          func(cmd *cobra.Command, _ []string) error { return ask(cmd) },
	}
	AddYes(cmd)
	cmd.SetArgs(args)
	cmd.SetIn(in)
	cmd.SetErr(&errs)
	err := cmd.ExecuteContext(ctx)
	return errs.String(), err
}

func TestOnlyAClearAnswerConfirms(t *testing.T) {
	simple := func(cmd *cobra.Command) error { return Confirm(cmd, "Delete all?") }
	exact := func(cmd *cobra.Command) error { return ConfirmWord(cmd, "Type n1", "n1") }
	for _, c := range []struct {
		in    string
		ask   func(*cobra.Command) error
		error string // "" if it is confirmed
	}{
		{"y\n", simple, ""},
		{" YES \r\n", simple, ""},
		{"y", simple, ""},
		{"\n", simple, "nothing was changed"},
		{"n\ny\n", simple, "nothing was changed"},
		{"yesterday\n", simple, `"yesterday": nothing was changed`},
		{"", simple, "--yes"},
		{"n1\n", exact, ""},
		{"N1\n", exact, "nothing was changed"},
		{"y\n", exact, "nothing was changed"},
		{"", exact, "--yes"},
	} {
		_, err := run(t.Context(), strings.NewReader(c.in), c.ask)
		if (err == nil) != (c.error == "") || err != nil && !strings.Contains(err.Error(), c.error) {
			t.Errorf("answer %q: got error %v, want %q", c.in, err, c.error)
		}
	}
}

func TestYesAsksNothing(t *testing.T) {
	for _, flag := range []string{"--yes", "-y"} {
		terminal, w := io.Pipe()
		defer w.Close()
		printed, err := run(t.Context(), terminal, func(cmd *cobra.Command) error {
			return Confirm(cmd, "Delete all?")
		}, flag)
		if err != nil || printed != "" {
			t.Errorf("%s: printed %q, error %v", flag, printed, err)
		}
	}
}

func TestAnInterruptIsNoAnswer(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	terminal, w := io.Pipe()
	defer w.Close()
	if _, err := run(ctx, terminal, func(cmd *cobra.Command) error {
		return Confirm(cmd, "Delete all?")
	}); !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
}

// TestNoSettingConfirms checks that an environment variable can't confirm a prompt.
func TestNoSettingConfirms(t *testing.T) {
	t.Setenv("CHORALE_YES", "true")
	_, err := run(t.Context(), strings.NewReader(""), func(cmd *cobra.Command) error {
		cmd.Flags().String("config", "", "")
		if err := Apply(cmd); err != nil {
			return err
		}
		return Confirm(cmd, "Delete all?")
	})
	if err == nil {
		t.Error("CHORALE_YES confirmed it")
	}
}
