package disk

import (
	"bytes"
	"errors"
	"io"
	"slices"
	"syscall"
	"testing"

	"chorale/internal/must"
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

// bufferingFS has one file, which is Buffered. It records at which sizes the file was synced.
type bufferingFS struct {
	FS
	File
	behind, synced []int64
	failure        error // of the first WriteBehind
}

func (b *bufferingFS) Create(name string) (_ File, err error) {
	b.File, err = b.FS.Create(name)
	return b, err
}

func (b *bufferingFS) pieces() int64 { return must.Get(b.Size()) / PieceBytes }

func (b *bufferingFS) Sync() error {
	b.synced = append(b.synced, b.pieces())
	return nil
}

func (b *bufferingFS) WriteBehind() (err error) {
	b.behind = append(b.behind, b.pieces())
	err, b.failure = b.failure, nil
	return err
}

func writePieces(fsys FS, n int) error {
	return WriteSynced(fsys, "large", func(w io.Writer) error {
		_, _ = w.Write(make([]byte, n*PieceBytes))
		return nil
	})
}

// TestWriteBehind checks that a large file is still synced, also at its end, and that no error is lost.
func TestWriteBehind(t *testing.T) {
	fsys := &bufferingFS{FS: NewMem(1)}
	must.OK(t, writePieces(fsys, 10))
	must.Equal(t, fsys.behind, []int64{1, 2, 3, 4, 5, 6, 7, 9, 10})
	must.Equal(t, fsys.synced, []int64{8, 10})

	if err := writePieces(&bufferingFS{FS: NewMem(1), failure: syscall.EIO}, 3); !errors.Is(err, syscall.EIO) {
		t.Errorf("got %v, want the error of the first piece", err)
	}
}
