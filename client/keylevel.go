package client

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"chorale/internal/topic"
)

// KeyLevel turns a key into one level of a topic's name, as the import from Kafka does for {key}. So a message for
// "orders/" + KeyLevel(key) reaches the topic that has the key's history.
//
// It percent-encodes what a level can't have, and the percent sign, so different keys get different levels. For
// example, "eu/7" becomes "eu%2F7". A nil key becomes "%null", and an empty one "%empty".
//
// If the level wouldn't be in NFC, as a new name must, it encodes all but ASCII. It never shortens a key.
func KeyLevel(key []byte) string {
	switch {
	case key == nil:
		return "%null"
	case len(key) == 0:
		return "%empty"
	}

	level := encodeKey(key, false)
	if !topic.ComposedString(level) { // composing it would give two keys one level
		return encodeKey(key, true)
	}
	return level
}

func encodeKey(key []byte, onlyASCII bool) string {
	text := string(key)
	level := make([]byte, 0, len(text))
	for at := 0; at < len(text); {
		r, size := utf8.DecodeRuneInString(text[at:])
		forbidden := r == utf8.RuneError || unicode.IsControl(r) || strings.ContainsRune("%/*\ufeff", r)
		reserved := at == 0 && topic.Reserved(text)
		wildcard := at+size == len(text) && topic.ForeignWildcard(text)

		for _, b := range key[at : at+size] {
			if forbidden || reserved || wildcard || (onlyASCII && b > unicode.MaxASCII) {
				level = fmt.Appendf(level, "%%%02X", b)
			} else {
				level = append(level, b)
			}
		}
		at += size
	}
	return string(level)
}
