package crowd

import (
	"context"
	"io"
	"testing"
)

// TestProbeOutputInPieces checks that a drill ends even if the probe's last newline comes in a read of its own.
func TestProbeOutputInPieces(t *testing.T) {
	run := func(_ context.Context, _ io.Reader, out io.Writer) error {
		for _, piece := range []string{"\"ready\"\n", "{}", "\n"} {
			if _, err := io.WriteString(out, piece); err != nil {
				return err
			}
		}
		return nil
	}

	probe, err := startProbe(t.Context(), run, liveStream{}, func(err error) { t.Error(err) })
	if err != nil {
		t.Fatal(err)
	}
	if _, err := probe.finish(); err != nil {
		t.Error(err)
	}
}
