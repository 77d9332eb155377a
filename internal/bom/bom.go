// Package bom handles the byte order marks that programs on Windows put at the start of text files.
// The mark is invisible, but would become part of a token, a position or a topic that Chorale reads from such a file.
package bom

import (
	"errors"
	"strings"
)

const mark = "\ufeff"

// ErrUTF16 means that text starts with the byte order mark of UTF-16.
var ErrUTF16 = errors.New(
	"the text is UTF-16, but must be UTF-8: save it as UTF-8, or convert it with iconv -f UTF-16 -t UTF-8")

// Strip returns text without UTF-8 byte order marks at the start of its lines. A later line has one if files were
// concatenated. The only error is ErrUTF16.
func Strip(text string) (string, error) {
	if strings.HasPrefix(text, "\xff\xfe") || strings.HasPrefix(text, "\xfe\xff") {
		return "", ErrUTF16
	}
	return strings.ReplaceAll(strings.TrimPrefix(text, mark), "\n"+mark, "\n"), nil
}
