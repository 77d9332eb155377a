// Package textfile reads text as editors and shells save it. On Windows, that is often UTF-16, or UTF-8 with a byte
// order mark. The mark is invisible, but would become part of a token, a position or a topic.
package textfile

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// Mark is the byte order mark. Decode removes only the first one, but text from concatenated files has more.
const Mark = "\ufeff"

// IsUTF16 reports whether text begins with the byte order mark of UTF-16.
func IsUTF16(text string) bool {
	return strings.HasPrefix(text, "\xff\xfe") || strings.HasPrefix(text, "\xfe\xff")
}

// Decode returns a reader of r as UTF-8, without a byte order mark at its start. Input without a mark passes unchanged,
// even if it is invalid. Invalid UTF-16 is an error. Decode waits until it has two bytes, or r has ended.
func Decode(r io.Reader) io.Reader {
	buffered := bufio.NewReader(r)
	decoder := unicode.BOMOverride(transform.Nop)
	if head, _ := buffered.Peek(2); IsUTF16(string(head)) { // the next read gets the error again
		decoder = transform.Chain(decoder, noReplacements{})
	}
	return transform.NewReader(buffered, decoder)
}

var errUTF16 = errors.New("the text begins like UTF-16, but has an invalid character or U+FFFD: save it as UTF-8")

// noReplacements fails at U+FFFD, which the decoder silently puts in the place of invalid input.
type noReplacements struct{ transform.NopResetter }

func (noReplacements) Transform(dst, src []byte, atEOF bool) (written, read int, err error) {
	valid, _, replaced := bytes.Cut(src, []byte("\ufffd"))
	if written, read, err = transform.Nop.Transform(dst, valid, atEOF); err == nil && replaced {
		err = errUTF16
	}
	return written, read, err
}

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
	if errors.Is(err, errUTF16) {
		return "", &os.PathError{Op: "read", Path: path, Err: err}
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
