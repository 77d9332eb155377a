package where

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf16"

	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/interpreter"
)

// This file has two functions that find a message by what a person has seen of it, as in the console's search.
//
// A person looks for the payload {"city":"K\u00f6ln"} as "city": "Köln", and payload.mentions finds it by that text.
// A regular expression that allows for all such spellings would exceed maxPatternBytes with a few words of Greek.
//
// A viewer lists each value of a repeated header, but the map "headers" has only the last. headers.includes
// looks at all.

const mentionsFunction, includesFunction = "mentions", "includes"

// implementShown gives both functions their implementations, which pay before they run.
func (tl *tally) implementShown(step interpreter.InterpretableV2) (interpreter.InterpretableV2, error) {
	call, ok := step.(interpreter.InterpretableCall)
	if !ok {
		return step, nil
	}

	switch call.Function() {
	case mentionsFunction:
		return interpreter.NewCall(call.ID(), call.Function(), call.OverloadID(), call.Args(), tl.mentions), nil
	case includesFunction:
		return interpreter.NewCall(call.ID(), call.Function(), call.OverloadID(), call.Args(), tl.includes), nil
	}
	return step, nil
}

// mentions reports whether a text contains a part, whatever their case, layout and optional JSON escapes.
func (tl *tally) mentions(args ...ref.Val) ref.Val {
	text, isText := args[0].(types.String)
	part, isPart := args[1].(types.String)
	if !isText || !isPart {
		return types.NoSuchOverloadErr()
	}

	contains := func(text, part string) bool {
		tl.spend(allocateCost*int64(len(text)+len(part)) + containsCost(len(text), len(part)))
		return strings.Contains(fold(text), fold(part))
	}
	tl.spend(allocateCost * int64(len(text)+len(part)))
	if contains(plain(string(text)), plain(string(part))) {
		return types.True
	}

	// The part can begin or end inside an escape, as 00f6ln does.
	return types.Bool(strings.Contains(string(text), `\`) && contains(string(text), string(part)))
}

// plain decodes the escapes that JSON makes optional, and removes the blanks around its punctuation and at the ends.
// Other runs of blanks become one space.
func plain(text string) string {
	const punctuation = "{}[],:"
	var out strings.Builder
	out.Grow(len(text))

	blanks, afterWord := false, false
	for i := 0; i < len(text); {
		next, length := unescape(text[i:])
		i += length
		if next == " " || next == "\n" || next == "\t" || next == "\r" {
			blanks = true
			continue
		}

		isWord := strings.IndexByte(punctuation, next[0]) < 0
		if blanks && afterWord && isWord {
			out.WriteByte(' ')
		}
		out.WriteString(next)
		blanks, afterWord = false, isWord
	}
	return out.String()
}

// unescape returns what the beginning of a text stands for, and its length in the text.
func unescape(text string) (meaning string, length int) {
	switch {
	case text[0] != '\\':
		return text[:1], 1
	case strings.HasPrefix(text, `\\`): // the second backslash begins no escape
		return text[:2], 2
	case strings.HasPrefix(text, `\/`):
		return "/", 2
	}

	first, ok := codeUnit(text)
	if !ok {
		return text[:1], 1
	}
	second, _ := codeUnit(text[codeUnitBytes:])
	if pair := utf16.DecodeRune(first, second); pair != unicode.ReplacementChar {
		return string(pair), 2 * codeUnitBytes
	}
	return string(first), codeUnitBytes
}

const codeUnitBytes = len(`\u00f6`)

// codeUnit decodes an escape such as \u00f6 at the beginning of a text.
func codeUnit(text string) (unit rune, ok bool) {
	if len(text) < codeUnitBytes || !strings.HasPrefix(text, `\u`) {
		return 0, false
	}

	digits := text[2:codeUnitBytes]
	if strings.Trim(digits, "0123456789abcdefABCDEF") != "" { // an error of ParseUint would allocate
		return 0, false
	}
	n, _ := strconv.ParseUint(digits, 16, 16)
	return rune(n), true
}

// includes reports whether any header has a key and a value.
func (tl *tally) includes(args ...ref.Val) ref.Val {
	headers, isHeaders := args[0].(headerMap)
	key, isKey := args[1].(types.String)
	value, isValue := args[2].(types.String)
	if !isHeaders || !isKey || !isValue {
		return types.NoSuchOverloadErr()
	}

	found := false
	headers.record.EachHeader(func(k string, v []byte) bool {
		tl.spend(stepCost + int64(len(k)+len(v)))
		found = k == string(key) && view(v) == string(value)
		return !found
	})
	return types.Bool(found)
}
