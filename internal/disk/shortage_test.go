package disk

import (
	"errors"
	"io"
	"syscall"
	"testing"
)

// TestPatient checks that calls wait until a file descriptor is free, and report each shortage once.
// Other errors are returned.
func TestPatient(t *testing.T) {
	m := NewMem(1)
	var told []error
	p := Patient(m.Mount(), func(err error) { told = append(told, err) })
	short := func(op string) {
		t.Helper()
		if err := m.Fault("on " + op + " * times 2 fail EMFILE"); err != nil {
			t.Fatal(err)
		}
	}
	for _, call := range []struct {
		op  string
		run func() error
	}{
		{"mkdir", func() error { return p.MkdirAll("d") }},
		{"create", func() error {
			return WriteFile(p, "d", "f", func(w io.Writer) error { _, err := w.Write([]byte("x")); return err })
		}},
		{"syncdir", func() error { return p.SyncDir("d") }},
		{"list", func() error { _, err := p.List("d"); return err }},
		{"open", func() error { _, err := p.Open("d/f"); return err }},
		{"append", func() error { _, err := p.Append("d/f"); return err }},
	} {
		short(call.op)
		told = nil
		if err := call.run(); err != nil || len(told) != 1 || !errors.Is(told[0], syscall.EMFILE) {
			t.Errorf("%s: %v, told of %v", call.op, err, told)
		}
		m.ClearFaults()
	}
	if err := m.Fault("on open * fail EIO"); err != nil {
		t.Fatal(err)
	}
	if _, err := p.Open("d/f"); !errors.Is(err, syscall.EIO) {
		t.Errorf("a failed disk: %v", err)
	}
}

func TestParseFull(t *testing.T) {
	for text, want := range map[string]bool{
		"file resize error: truncate /my data/stable.db: no space left on device":          true,
		"failed to append to log: write /data/00000001.wal: " + syscall.EDQUOT.Error():     true,
		"failed to append to log: write /data/00000001.wal: input/output error":            false,
		"failed to append to log: sync /data/00000001.wal: no space left on device":        false,
		"failed to append to log: write 00000001.wal: sync /data: no space left on device": false,
	} {
		if err := ParseFull(errors.New(text)); IsShortage(err) != want || !want && err.Error() != text {
			t.Errorf("%s: got %v, want a shortage: %v", text, err, want)
		}
	}
}
