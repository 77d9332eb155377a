// Package must has the helpers that all tests share. Each of them ends the test if its condition doesn't hold.
package must

import (
	"context"
	"errors"
	"time"

	"chorale/internal/wait"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

// T is the part of testing.TB that the helpers need. A *rapid.T has it, too.
type T interface {
	Helper()
	Fatalf(format string, args ...any)
}

// OK ends the test if err isn't nil.
func OK(t T, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%v", err)
	}
}

// Fail ends the test unless err is or wraps want.
func Fail(t T, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Fatalf("got the error: %v\nwant: %v", err, want)
	}
}

// Do panics if err isn't nil. Prefer OK if you have a T, because a panic also ends all other tests of the package.
func Do(err error) {
	if err != nil {
		panic(err)
	}
}

// Get returns v, or panics if err isn't nil. It takes no T, so that it can wrap a call:
//
//	filters := must.Get(topic.ParseFilters("a/**"))
func Get[V any](v V, err error) V {
	Do(err)
	return v
}

// Equal ends the test with a diff if got and want differ. An empty slice or map is equal to nil.
func Equal[V any](t T, got, want V, options ...cmp.Option) {
	t.Helper()
	if diff := cmp.Diff(want, got, cmpopts.EquateEmpty(), cmp.Options(options)); diff != "" {
		t.Fatalf("mismatch (-want +got):\n%s", diff)
	}
}

// Eventually polls done until it returns true. It gives up only after a minute, so that a busy machine doesn't fail the
// test. The text says what the test waits for.
func Eventually(t T, what string, done func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	if !wait.Until(ctx, 20*time.Millisecond, done) {
		t.Fatalf("timeout: %s", what)
	}
}
