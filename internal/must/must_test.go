package must

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// panicking is a T that panics with the text of a failure.
type panicking struct{}

func (panicking) Helper()                           {}
func (panicking) Fatalf(format string, args ...any) { panic(fmt.Sprintf(format, args...)) }

func failureOf(call func()) (text string) {
	defer func() {
		if p := recover(); p != nil {
			text = fmt.Sprint(p)
		}
	}()
	call()
	return ""
}

func TestHelpers(t *testing.T) {
	after := func(d time.Duration) func() bool {
		start := time.Now()
		return func() bool { return time.Since(start) > d }
	}

	var p panicking
	for name, c := range map[string]struct {
		call func()
		want string // a part of the failure, or "" for none
	}{
		"OK":                  {func() { OK(p, nil) }, ""},
		"OK, error":           {func() { OK(p, io.EOF) }, "EOF"},
		"Fail":                {func() { Fail(p, fmt.Errorf("read: %w", io.EOF), io.EOF) }, ""},
		"Fail, no error":      {func() { Fail(p, nil, io.EOF) }, "want: EOF"},
		"Fail, other error":   {func() { Fail(p, io.ErrShortWrite, io.EOF) }, "short write"},
		"Get":                 {func() { Equal(p, Get(7, nil), 7) }, ""},
		"Get, error":          {func() { Get(7, io.EOF) }, "EOF"},
		"Equal, empty":        {func() { Equal(p, []int{}, nil) }, ""},
		"Equal, different":    {func() { Equal(p, []int{1, 23}, []int{1}) }, "23"},
		"Eventually":          {func() { Eventually(p, "a leader", after(time.Second)) }, ""},
		"Eventually, timeout": {func() { Eventually(p, "a leader", after(time.Hour)) }, "timeout: a leader"},
	} {
		synctest.Test(t, func(t *testing.T) {
			got := failureOf(c.call)
			if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
				t.Errorf("%s: got the failure %q, want %q", name, got, c.want)
			}
		})
	}
}
