// Package textfile reads text as editors and shells save it. On Windows, that is often UTF-16, or UTF-8 with a byte
// order mark. The mark is invisible, but would become part of a token, a position or a topic.
package textfile

import (
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Mark is the byte order mark. Decode removes only the first one, but text from concatenated files has more.
const Mark = "\ufeff"

// Decode returns a reader of r as UTF-8, without a byte order mark at its start. Input without a mark passes unchanged,
// even if it is invalid. The reader returns nothing until it has three bytes, or r has ended.
func Decode(r io.Reader) io.Reader { return transform.NewReader(r, unicode.BOMOverride(transform.Nop)) }

// Read returns the text of a small file, without any byte order marks. It refuses a file of more than limit bytes
// without reading the rest, because that is the wrong file. The errors name the path, and never quote the text.
func Read(path string, limit int64) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer f.Close()

	limited := &io.LimitedReader{R: f, N: limit + 1}
	text, err := io.ReadAll(Decode(limited))
	if limited.N == 0 {
		return "", &os.PathError{Op: "read", Path: path, Err: fmt.Errorf(
			"the file has more than %d KiB, so it is the wrong one: check the path", limit>>10)}
	}
	return strings.ReplaceAll(string(text), Mark, ""), err
}

// Limits for Read.
const (
	TokenBytes    = 64 << 10 // a JWT with many groups has a few KiB
	SettingsBytes = 1 << 20  // config files, keys and certificates; the bundle of all public CAs has about 220 KiB
	PositionBytes = 8 << 20  // a position has up to 1 MiB of filters, in base64, and perhaps in UTF-16
)

// Value returns the single value that a text holds, such as a token, without the blanks and quotes around it. The echo
// of Windows writes its quotes, and so does jq without -r.
func Value(text string) string {
	text = strings.TrimSpace(strings.TrimPrefix(text, Mark))
	if n := len(text); n >= 2 && text[0] == text[n-1] && (text[0] == '"' || text[0] == '\'') {
		return text[1 : n-1]
	}
	return text
}
