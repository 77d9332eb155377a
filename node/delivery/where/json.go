package where

import (
	"encoding/json"
	"errors"
	"reflect"
	"strconv"
	"strings"

	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"
)

// This file presents a JSON text to CEL without building a tree, which can take 50 times the memory of the text. An
// object or an array is a part of the text, and is scanned whenever the predicate reads it.
// Each scan is charged to the tally, which aborts an evaluation that costs too much.

// parseJSON returns the value of a payload, or an error value. All other functions rely on its validation.
func parseJSON(tl *tally, payload []byte) ref.Val {
	tl.spend(int64(len(payload)))
	if !json.Valid(payload) {
		return types.WrapErr(errNotJSON)
	}
	return decode(tl, strings.Trim(view(payload), " \t\r\n"))
}

var (
	errNotJSON      = errors.New("the payload isn't JSON")
	errNoConversion = errors.New("a JSON object or array can't be converted")
)

// decode returns the value of a text that has exactly one.
func decode(tl *tally, text string) ref.Val {
	switch text[0] {
	case '{':
		return &object{container{tl, text, types.MapType}}
	case '[':
		return &array{container{tl, text, types.ListType}}
	case '"':
		return types.String(unquote(tl, text))
	case 't':
		return types.True
	case 'f':
		return types.False
	case 'n':
		return types.NullValue
	}
	tl.spend(numberCost(text))
	return decodeNumber(text)
}

// numberCost returns the cost of parsing a number. Some, such as 4e-324, are converted digit by digit. That takes the
// square of the length that they have without an exponent.
func numberCost(text string) int64 {
	const maxDigits = 800 // strconv looks at no more
	digits := len(text)
	if e := strings.IndexAny(text, "eE"); e >= 0 {
		exponent, _ := strconv.Atoi(strings.TrimLeft(text[e+1:], "+-")) // out of range is the largest int
		digits += min(exponent, maxDigits)
	}
	digits = min(digits, maxDigits)
	return int64(digits * digits / 16)
}

func unquote(tl *tally, text string) string {
	if strings.IndexByte(text, '\\') < 0 {
		return text[1 : len(text)-1]
	}
	tl.spend(4*stepCost + 2*allocateCost*int64(len(text)))
	var s string
	_ = json.Unmarshal([]byte(text), &s) // the text is valid
	return s
}

// decodeNumber returns a double, as the specification of CEL says. But an integer that is too large for a double, such
// as a 64-bit ID, stays exact.
func decodeNumber(text string) ref.Val {
	f, _ := strconv.ParseFloat(text, 64) // out of range is infinite
	if f >= 1<<53 || f <= -1<<53 {
		if n, err := strconv.ParseInt(text, 10, 64); err == nil {
			return types.Int(n)
		}
		if n, err := strconv.ParseUint(text, 10, 64); err == nil {
			return types.Uint(n)
		}
	}
	return types.Double(f)
}

// scanner reads the elements of an array, or the keys and values of an object.
type scanner struct {
	tally *tally
	rest  string // ends with the closing bracket
}

// next returns the text of the next value, or "" at the end.
func (s *scanner) next() string {
	start := 0
	for isSeparator(s.rest[start]) {
		start++
	}
	end := start + valueLength(s.rest[start:])
	s.tally.spend(stepCost/4 + int64(end))
	value := s.rest[start:end]
	s.rest = s.rest[end:]
	return value
}

func isSeparator(c byte) bool { return c <= ' ' || c == ',' || c == ':' }

// valueLength returns the length of the value at the start of the text, which is 0 at a closing bracket.
func valueLength(text string) int {
	for i, depth := 0, 0; ; i++ {
		switch c := text[i]; {
		case depth == 0 && (c == '}' || c == ']' || isSeparator(c)):
			return i
		case c == '{' || c == '[':
			depth++
		case c == '}' || c == ']':
			depth--
		case c == '"':
			for i++; text[i] != '"'; i++ {
				if text[i] == '\\' {
					i++
				}
			}
		}
	}
}

// container is what objects and arrays share.
type container struct {
	tally *tally
	text  string
	kind  *types.Type
}

func (c *container) scan() scanner { return scanner{c.tally, c.text[1:]} }

func (c *container) count() (n int) {
	for s := c.scan(); s.next() != ""; {
		n++
	}
	return n
}

// Type implements ref.Val.
func (c *container) Type() ref.Type { return c.kind }

// Value implements ref.Val.
func (c *container) Value() any { return c }

// String keeps the text out of CEL's error messages, which would copy it for free.
func (c *container) String() string { return c.kind.String() }

// ConvertToNative implements ref.Val.
func (*container) ConvertToNative(reflect.Type) (any, error) { return nil, errNoConversion }

// ConvertToType implements ref.Val.
func (c *container) ConvertToType(t ref.Type) ref.Val {
	if t == types.TypeType {
		return c.kind
	}
	return types.WrapErr(errNoConversion)
}

// object implements traits.Mapper. If a key repeats, its last value counts.
type object struct{ container }

// Find implements traits.Mapper.
func (o *object) Find(key ref.Val) (ref.Val, bool) {
	name, ok := key.(types.String)
	if !ok {
		return nil, false
	}

	o.tally.spend(int64(len(name)))
	found := ""
	s := o.scan()
	for k := s.next(); k != ""; k = s.next() {
		if value := s.next(); unquote(o.tally, k) == string(name) {
			found = value
		}
	}

	if found == "" {
		return nil, false
	}
	return decode(o.tally, found), true
}

// Get implements traits.Indexer.
func (o *object) Get(key ref.Val) ref.Val {
	if value, ok := o.Find(key); ok {
		return value
	}
	return types.NewErr("no such key")
}

// Contains implements traits.Container.
func (o *object) Contains(key ref.Val) ref.Val {
	_, ok := o.Find(key)
	return types.Bool(ok)
}

// Size implements traits.Sizer.
func (o *object) Size() ref.Val { return types.Int(o.count() / 2) }

// Iterator implements traits.Iterable. It yields the keys.
func (o *object) Iterator() traits.Iterator { return newIterator(&o.container) }

// Equal implements ref.Val.
func (o *object) Equal(other ref.Val) ref.Val { return comparer{}.equal(o, other) }

// array implements traits.Lister.
type array struct{ container }

// Get implements traits.Indexer.
func (a *array) Get(index ref.Val) ref.Val {
	wanted, err := types.GetOrError(index)
	if err != nil {
		return types.WrapErr(err)
	}

	s := a.scan()
	for i, text := 0, s.next(); text != ""; i, text = i+1, s.next() {
		if i == wanted {
			return decode(a.tally, text)
		}
	}
	return types.NewErr("index out of range")
}

// Contains implements traits.Container.
func (a *array) Contains(value ref.Val) ref.Val { return comparer{}.in(value, a) }

// Size implements traits.Sizer.
func (a *array) Size() ref.Val { return types.Int(a.count()) }

// Iterator implements traits.Iterable.
func (a *array) Iterator() traits.Iterator { return newIterator(&a.container) }

// Fold implements traits.Foldable. Without it, "all" and "exists" would call Get for each index.
func (a *array) Fold(f traits.Folder) {
	for i, elements := types.Int(0), a.Iterator(); elements.HasNext() == types.True; i++ {
		if !f.FoldEntry(i, elements.Next()) {
			return
		}
	}
}

// Add implements traits.Adder. It always fails, because joining lists would let a predicate build huge values.
func (*array) Add(ref.Val) ref.Val { return types.NoSuchOverloadErr() }

// Equal implements ref.Val.
func (a *array) Equal(other ref.Val) ref.Val { return comparer{}.equal(a, other) }

// iterator implements traits.Iterator for the elements of an array, or the keys of an object.
type iterator struct {
	*container
	scanner scanner
	ahead   string
}

func newIterator(c *container) *iterator {
	it := &iterator{container: c, scanner: c.scan()}
	it.ahead = it.scanner.next()
	return it
}

// HasNext implements traits.Iterator.
func (it *iterator) HasNext() ref.Val { return types.Bool(it.ahead != "") }

// Next implements traits.Iterator.
func (it *iterator) Next() ref.Val {
	text := it.ahead
	if it.kind == types.MapType {
		it.scanner.next()
	}
	it.ahead = it.scanner.next()
	it.tally.spend(stepCost)
	return decode(it.tally, text)
}

// Equal implements ref.Val.
func (*iterator) Equal(ref.Val) ref.Val { return types.False }
