package cli

import (
	"bytes"
	"fmt"
	"io"
	"unicode"
	"unicode/utf8"
)

// A terminal obeys control characters, for example ESC and U+009B, which begin an escape sequence. Errors, warnings and
// JSON can have text from files and from other users, so they reach the terminal only through the writers of this file.
// Each call of their Write must have whole characters.

// Escaped returns a command's stderr. It escapes all control characters except for line feeds and tabs.
func Escaped(w io.Writer) io.Writer { return escaper{w} }

type escaper struct{ w io.Writer }

func (e escaper) Write(text []byte) (int, error) {
	escaped := make([]byte, 0, len(text))
	for rest := text; len(rest) > 0; {
		r, size := utf8.DecodeRune(rest)
		switch {
		case r == utf8.RuneError && size == 1: // some terminals take the byte 0x9b for U+009B
			escaped = fmt.Appendf(escaped, `\x%02x`, rest[0])
		case unicode.IsControl(r) && r != '\n' && r != '\t':
			escaped = fmt.Appendf(escaped, `\u%04x`, r) // this form keeps JSON valid
		default:
			escaped = append(escaped, rest[:size]...)
		}
		rest = rest[size:]
	}

	if _, err := e.w.Write(escaped); err != nil {
		return 0, err
	}
	return len(text), nil
}

// jsonEscaper is a faster escaper for JSON, whose strings can only have the control characters U+007F to U+009F.
type jsonEscaper struct{ w io.Writer }

func (j jsonEscaper) Write(text []byte) (int, error) {
	if bytes.IndexByte(text, 0x7f) < 0 && bytes.IndexByte(text, 0xc2) < 0 { // the first bytes of these characters
		return j.w.Write(text)
	}
	return escaper(j).Write(text)
}
