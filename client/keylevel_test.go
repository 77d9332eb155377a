package client

import (
	"bytes"
	"encoding/hex"
	"net/url"
	"os"
	"strings"
	"testing"

	"chorale/internal/must"
	"chorale/internal/topic"
)

// keyLevels returns the table that all four clients are tested with.
func keyLevels() (keys [][]byte, levels []string) {
	for line := range strings.Lines(string(must.Get(os.ReadFile("testdata/key-levels.tsv")))) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		cells := strings.Split(line, "\t")
		var key []byte
		if cells[1] != "null" {
			key = append([]byte{}, must.Get(hex.DecodeString(cells[1]))...)
		}
		keys, levels = append(keys, key), append(levels, strings.TrimSuffix(cells[2], "\n"))
	}
	return keys, levels
}

func TestKeyLevel(t *testing.T) {
	keys, levels := keyLevels()
	if len(keys) == 0 {
		t.Fatal("the table is empty")
	}
	for i, key := range keys {
		if got := KeyLevel(key); got != levels[i] {
			t.Errorf("%q becomes %+q, want %+q", key, got, levels[i])
		}
	}
}

// FuzzKeyLevel checks that each key gets a valid level, from which it can be decoded. So no two keys share one.
func FuzzKeyLevel(f *testing.F) {
	keys, _ := keyLevels()
	for _, key := range keys {
		f.Add(key)
	}
	f.Fuzz(func(t *testing.T, key []byte) {
		if len(key) == 0 || len(key) > topic.MaxBytes/3 {
			return
		}
		level := KeyLevel(key)
		decoded, _ := url.PathUnescape(level)
		err := topic.CheckPublishable(level)
		if err != nil || strings.Contains(level, "/") || !topic.ComposedString(level) || !bytes.Equal([]byte(decoded), key) {
			t.Fatalf("the key %q has the level %q: %v", key, level, err)
		}
	})
}
