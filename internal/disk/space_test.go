package disk

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"
)

func TestSpaceOf(t *testing.T) {
	s, err := SpaceOf(filepath.Join(t.TempDir(), "not", "made", "yet"))
	if err != nil || s.Total <= 0 || s.Free > s.Total {
		t.Errorf("%+v, %v", s, err)
	}
}

// TestIsShortage checks that a full disk is a shortage, but not for a sync: that may have lost data.
func TestIsShortage(t *testing.T) {
	for _, fault := range []struct {
		line    string
		passing bool
	}{
		{"on write * fail ENOSPC", true},
		{"on write * fail EDQUOT", true},
		{"on create * fail EMFILE", true},
		{"on write * fail EIO", false},
		{"on sync * fail ENOSPC", false},
		{"on syncdir * fail ENOSPC", false},
	} {
		m := NewMem(1)
		if err := m.Fault(fault.line); err != nil {
			t.Fatal(err)
		}
		err := WriteFile(m.Mount(), ".", "f", func(w io.Writer) error {
			_, err := w.Write([]byte("x"))
			return err
		})
		if err == nil || IsShortage(fmt.Errorf("wrapped: %w", err)) != fault.passing {
			t.Errorf("%s: %v", fault.line, err)
		}
	}
	for _, err := range []error{nil, errors.New("x"), syscall.ENOSPC} { // the last one may come from a sync
		if IsShortage(err) {
			t.Errorf("%v passes", err)
		}
	}
}

// TestRenameShortage checks the error type of os.Rename, which differs from that of the other calls.
func TestRenameShortage(t *testing.T) {
	for cause, want := range map[error]bool{syscall.ENOSPC: true, syscall.EDQUOT: true, syscall.EIO: false} {
		if err := fmt.Errorf("wrapped: %w", &os.LinkError{Op: "rename", Err: cause}); IsShortage(err) != want {
			t.Errorf("%v: want a shortage: %v", err, want)
		}
	}
}
