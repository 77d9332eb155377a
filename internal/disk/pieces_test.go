package disk

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"syscall"
	"testing"
)

func TestInPieces(t *testing.T) {
	var out bytes.Buffer
	var synced []int
	w := InPieces(&out, func() error {
		synced = append(synced, out.Len())
		return nil
	})
	all := bytes.Repeat([]byte("0123456"), PieceBytes/2)
	for _, b := range [][]byte{all[:10], all[10:PieceBytes], nil, all[PieceBytes:]} {
		if n, err := w.Write(b); n != len(b) || err != nil {
			t.Fatalf("wrote %d of %d bytes: %v", n, len(b), err)
		}
	}
	if want := []int{PieceBytes, 2 * PieceBytes, 3 * PieceBytes}; !slices.Equal(synced, want) ||
		!bytes.Equal(out.Bytes(), all) {
		t.Errorf("synced at %d, want %d; wrote %d of %d bytes", synced, want, out.Len(), len(all))
	}
}

// TestFailedPiece lets only the first sync fail. The last one then succeeds, although data is lost.
func TestFailedPiece(t *testing.T) {
	fsys := NewMem(1)
	if err := fsys.Fault("on sync * times 1 fail EIO"); err != nil {
		t.Fatal(err)
	}
	err := WriteSynced(fsys, "large", func(w io.Writer) error {
		_, _ = w.Write(make([]byte, PieceBytes+1))
		return nil
	})
	if !errors.Is(err, syscall.EIO) {
		t.Errorf("got %v, want the error of the first sync", err)
	}
}
