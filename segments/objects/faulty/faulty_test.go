package faulty

import (
	"io"
	"strings"
	"testing"

	"chorale/internal/disk"
	"chorale/segments/objects"
)

// A node trusts an object that it has read back correctly. So no fault of reads may hide a garbled upload. Otherwise
// the two faults together would damage an object after the store has proved to have it, which is outside the model.
func TestNoFaultHidesAGarbledUpload(t *testing.T) {
	const sent = "the bytes of an object"
	for _, fault := range []Fault{None, Damaged, Swapped, Rangeless} {
		s := &Store{Store: objects.Dir{FS: disk.NewMem(1)}}
		s.Set(Garbling)
		if err := s.Put(t.Context(), "key", strings.NewReader(sent), int64(len(sent))); err != nil {
			t.Fatal(err)
		}

		s.Set(fault)
		body, err := s.Get(t.Context(), "key", 0, int64(len(sent)))
		if err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(body)
		body.Close()
		if err != nil || string(got) == sent {
			t.Errorf("with the fault %q, the garbled object reads as %q, %v", fault, got, err)
		}
	}
}
