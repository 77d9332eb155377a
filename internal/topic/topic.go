// Package topic defines topic names, partitions and filters. A Table gives each topic a small id, and a
// Selection applies filters to these ids.
package topic

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math/bits"
	"strings"
	"unicode"
	"unicode/utf8"
	"unsafe"
)

// Limits of a name.
const (
	MaxLevels = 32
	MaxBytes  = 1024
)

var (
	// ErrTopic marks errors about invalid topic names.
	ErrTopic = errors.New("invalid topic")
	// ErrFilter marks errors about invalid filters and sets of filters.
	ErrFilter = errors.New("invalid filter")
)

// Validate checks a topic name. A valid name has 1 to 1,024 bytes of UTF-8 and 1 to 32 non-empty levels, separated by
// slashes. It contains no control characters, no byte order mark, no '*' and no ForeignWildcard. Errors wrap ErrTopic.
func Validate(name string) error {
	if isPlain(name) {
		return nil
	}
	if why := violation(name); why != "" {
		return invalid(ErrTopic, name, why)
	}
	if why := foreignViolation(name); why != "" {
		return invalid(ErrTopic, name, why)
	}
	if strings.Contains(name, star) {
		return invalid(ErrTopic, name, "it has a '*', which is only allowed in filters")
	}
	return nil
}

// isPlain reports whether a name is valid, and has only those ASCII characters that are allowed anywhere. It takes one
// pass where the rules take eight, for each message in the publisher and again in the node.
func isPlain(name string) bool {
	levels, levelBegins := 1, true
	for _, c := range []byte(name) {
		if c < ' ' || c > '~' || c == '*' || c == '#' || c == '+' || c == '>' || (c == '/' && levelBegins) {
			return false
		}
		if levelBegins = c == '/'; levelBegins {
			levels++
		}
	}
	return !levelBegins && levels <= MaxLevels && len(name) <= MaxBytes
}

const partitionLevels = 2

// Partition returns the first two levels of a valid name.
func Partition(name string) string { return Head(name, partitionLevels) }

// Head shortens a valid name to at most the given number of levels.
func Head(name string, levels int) string {
	for i := range len(name) {
		if name[i] == '/' {
			if levels--; levels == 0 {
				return name[:i]
			}
		}
	}
	return name
}

// Compare defines tree order, in which each topic is directly followed by the topics below it. To achieve this, a slash
// sorts before every other byte. In plain byte order, "a-b" would come between "a" and "a/b".
func Compare(a, b string) int {
	i, n := 0, min(len(a), len(b))
	x, y := unsafe.Slice(unsafe.StringData(a), n), unsafe.Slice(unsafe.StringData(b), n)
	for ; i+8 <= n; i += 8 { // neighbors in sorted lists share long prefixes
		if differ := binary.LittleEndian.Uint64(x[i:i+8]) ^ binary.LittleEndian.Uint64(y[i:i+8]); differ != 0 {
			i += bits.TrailingZeros64(differ) / 8
			break
		}
	}
	for i < n && a[i] == b[i] {
		i++
	}

	switch {
	case i == n:
		return cmp.Compare(len(a), len(b))
	case a[i] == '/':
		return -1
	case b[i] == '/':
		return 1
	}
	return cmp.Compare(a[i], b[i])
}

// violation returns the rule that a name or a filter breaks, or "". It ignores wildcards.
func violation(s string) string {
	switch {
	case s == "":
		return "it is empty; 1 to 1,024 bytes are allowed"
	case len(s) > MaxBytes:
		return fmt.Sprintf("it has %d bytes; 1 to 1,024 are allowed", len(s))
	case !utf8.ValidString(s):
		return "it is not valid UTF-8"
	}

	if why := misplacedSlash(s); why != "" {
		return why
	}
	if n := strings.Count(s, "/") + 1; n > MaxLevels {
		return fmt.Sprintf("it has %d levels; 1 to %d are allowed", n, MaxLevels)
	}

	if i := strings.IndexFunc(s, unicode.IsControl); i >= 0 {
		r, _ := utf8.DecodeRuneInString(s[i:])
		return fmt.Sprintf("it has the control character %U, which is not allowed", r)
	}
	if strings.Contains(s, "\ufeff") {
		return "it has a byte order mark (U+FEFF), which is not allowed; " +
			"save the file that it comes from as UTF-8 without one"
	}
	return ""
}

func misplacedSlash(s string) string {
	switch {
	case strings.HasPrefix(s, "/"):
		return "it begins with a slash; use slashes only between levels"
	case strings.HasSuffix(s, "/"):
		return "it ends with a slash; use slashes only between levels"
	case strings.Contains(s, "//"):
		return "it has an empty level; use single slashes"
	}
	return ""
}

// invalid returns an error that quotes the beginning of s.
func invalid(kind error, s, why string) error {
	const shown = 80
	if len(s) > shown {
		return fmt.Errorf("%w %q.. (%d bytes): %s", kind, s[:shown], len(s), why)
	}
	return fmt.Errorf("%w %q: %s", kind, s, why)
}
