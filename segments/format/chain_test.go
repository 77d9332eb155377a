package format

import (
	"bytes"
	"testing"
)

// TestIntactHeaderOfAnotherFile checks that the footer's checksum detects a valid header from another file.
func TestIntactHeaderOfAnotherFile(t *testing.T) {
	b := small(t, 1, 10)
	h, err := DecodeHeader(b)
	if err != nil {
		t.Fatal(err)
	}
	h.FirstTime--
	copy(b, h.Encode())
	if _, err := Open(bytes.NewReader(b), int64(len(b)), "x"); err == nil {
		t.Fatal("accepted")
	}
}
