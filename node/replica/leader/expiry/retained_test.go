package expiry

import (
	"slices"
	"testing"
)

func TestCopiesAreDroppedInTurns(t *testing.T) {
	got := inTurns([]string{"_retained/z/1", "_retained/a/3", "_retained/a/2", "_retained/a/1"})
	if want := []string{"_retained/a/1", "_retained/z/1", "_retained/a/2", "_retained/a/3"}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
