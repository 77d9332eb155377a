//go:build linux

package chaos

import (
	"errors"
	"fmt"
	"testing"

	"chorale/jepsen/chaos/faults"
)

func TestOnlyNoEffect(t *testing.T) {
	none, crash := fmt.Errorf("n1: %w", faults.ErrNoEffect), errors.New("n2 doesn't start")
	for _, c := range []struct {
		err  error
		want bool
	}{
		{nil, false},
		{crash, false},
		{none, true},
		{errors.Join(none, errors.Join(none)), true},
		{fmt.Errorf("flip: %w", errors.Join(none, crash)), false},
	} {
		if got := onlyNoEffect(c.err); got != c.want {
			t.Errorf("onlyNoEffect(%v) = %t, want %t", c.err, got, c.want)
		}
	}
}
