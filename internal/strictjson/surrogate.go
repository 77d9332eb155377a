package strictjson

import (
	"bytes"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"
)

// LoneSurrogate returns the first escape in JSON text that is half of a UTF-16 surrogate pair, or nil.
// encoding/json would silently replace it.
func LoneSurrogate(text []byte) []byte {
	for {
		at := bytes.IndexByte(text, '\\')
		if at < 0 {
			return nil
		}
		text = text[at:]
		switch first := codeUnit(text); {
		case !utf16.IsSurrogate(first):
			text = text[min(2, len(text)):] // the second byte may be a backslash, too
		case utf16.DecodeRune(first, codeUnit(text[escapeBytes:])) == utf8.RuneError:
			return text[:escapeBytes]
		default:
			text = text[2*escapeBytes:]
		}
	}
}

const escapeBytes = len(`\u0000`)

// codeUnit returns the value of the \u escape at the start of text, or 0 if there is none.
func codeUnit(text []byte) rune {
	if len(text) < escapeBytes || !bytes.HasPrefix(text, []byte(`\u`)) {
		return 0
	}
	n, _ := strconv.ParseUint(string(text[2:escapeBytes]), 16, 16) // the decoder reports bad digits
	return rune(n)
}
