// Package human reads the numbers, sizes, durations and times that people type or paste. The command, the HTTP API and
// the console all use it, so a value has the same meaning everywhere.
//
// Besides the documented spellings, it accepts what Python, PostgreSQL, JavaScript and Chorale's own tables print. It
// refuses text with two possible meanings. An error says what is wanted, and the caller adds the name and the text.
package human

import (
	"errors"
	"math"
	"regexp"
	"strconv"
	"strings"

	"github.com/dustin/go-humanize"
)

// thousands matches the beginning of a text whose only commas separate thousands.
var thousands = regexp.MustCompile(`^[1-9]\d{0,2}(,\d{3})+($|[^\d,][^,]*$)`)

// ungroup removes the commas from 1,024. It leaves the comma in 1,5, which may be a decimal mark.
func ungroup(text string) string {
	if strings.Contains(text, ",") && thousands.MatchString(text) {
		return strings.ReplaceAll(text, ",", "")
	}
	return text
}

// ParseCount parses a whole number such as 20000 or 20,000. It is always decimal, so 010 is ten.
func ParseCount(text string) (uint64, error) {
	n, err := strconv.ParseUint(ungroup(text), 10, 64)
	if err != nil {
		return 0, errors.New("want a whole number such as 0 or 20000")
	}
	return n, nil
}

// ambiguousSize matches what the library would guess at: it reads 1,5GiB as 15GiB, and 30m as 30MB.
var ambiguousSize = regexp.MustCompile(`(?i),|[kmgtpe]\s*$`)

// ParseSize parses a number of bytes such as 1048576, 64KiB, 1.5 GiB, 8Gi or 10MB. Units with an i are powers of 1024,
// and the others are powers of 1000.
func ParseSize(text string) (int64, error) {
	text = ungroup(text)
	n, err := ParseCount(text) // the library computes with floats, which would round a large number
	if err != nil {
		n, err = humanize.ParseBytes(text)
	}
	if err != nil || n > math.MaxInt64 || ambiguousSize.MatchString(text) {
		return 0, errors.New("want a number of bytes such as 1048576, 64KiB, 256MiB or 1.5GiB")
	}
	return int64(n), nil
}

// Size formats a number of bytes with a binary unit and up to three digits, such as 1.5 MiB, 30.7 MiB or 256 MiB.
func Size[N ~int | ~int64 | ~uint64](bytes N) string {
	return trailingZeros.ReplaceAllString(humanize.IBytesN(uint64(max(bytes, 0)), 3), "$1 ")
}

// DecimalSize is like Size, with a decimal unit such as MB.
func DecimalSize(bytes uint64) string {
	return trailingZeros.ReplaceAllString(humanize.BytesN(bytes, 3), "$1 ")
}

var trailingZeros = regexp.MustCompile(`(?:\.0+|(\.\d)0) `)
