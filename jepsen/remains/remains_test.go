package remains

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/klauspost/compress/zstd"
)

func TestHasLooksIntoFrames(t *testing.T) {
	encoder, err := zstd.NewWriter(nil)
	if err != nil {
		t.Fatal(err)
	}
	frame := func(text string) []byte { return encoder.EncodeAll([]byte(strings.Repeat("mar ker ", 50)+text), nil) }
	b := slices.Concat([]byte("head"), frame("one"), frameMagic, frame("marker marker"), []byte("tail"))
	if bytes.Contains(b, []byte("ker marker")) {
		t.Fatal("the marker isn't compressed")
	}
	if !Has(b, "ker marker") || !Has(b, "tail") || Has(b, "other") {
		t.Error("Has misses a marker, or finds one that isn't there")
	}
}
