package wallclock

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"chorale/internal/must"
)

// TestMain lets the child of TestShift print its wall clock and its monotonic clock for each line of input.
func TestMain(m *testing.M) {
	if os.Getenv("PRINT_TIME") == "" {
		os.Exit(m.Run())
	}
	start := time.Now()
	for in := bufio.NewScanner(os.Stdin); in.Scan(); {
		fmt.Println(time.Now().UnixNano(), int64(time.Since(start)))
	}
}

func TestShift(t *testing.T) {
	if err := Unsupported(); err != nil {
		t.Skip(err)
	}
	child, start := exec.Command(os.Args[0]), time.Now()
	child.Env = append(os.Environ(), "PRINT_TIME=1")
	in, err := child.StdinPipe()
	must.OK(t, err)
	out, err := child.StdoutPipe()
	must.OK(t, err)
	must.OK(t, child.Start())
	defer child.Wait()
	defer in.Close()
	for i, offset := range []time.Duration{0, 1000 * time.Hour, -1000 * time.Hour, 0} {
		if i > 0 {
			must.OK(t, Shift(child.Process.Pid, offset))
		}
		var wall, monotonic int64
		fmt.Fprintln(in)
		_, err := fmt.Fscanln(out, &wall, &monotonic)
		must.OK(t, err)
		if got := time.Until(time.Unix(0, wall)).Round(100 * time.Hour); got != offset {
			t.Errorf("wall clock: got an offset of %v, want %v", got, offset)
		}
		if monotonic < 0 || time.Duration(monotonic) > time.Since(start) {
			t.Errorf("the monotonic clock has jumped to %v", time.Duration(monotonic))
		}
	}
}
