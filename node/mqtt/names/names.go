// Package names translates topic names and filters between MQTT and Chorale.
//
// Most names are the same on both sides. What one side doesn't allow is escaped there:
//
//	MQTT        Chorale
//	/a//b       %/a/%/b     an empty level
//	a*b         a%2Ab
//	_a/_b       %5Fa/_b     a name that would be reserved
//	a%2Bb       a+b
//	a%23b       a#b
//	a/>         a/%3E       a wildcard of another broker, which Chorale refuses as a level
//	a/%2B       a/%2B       the same; neither side allows "a/+"
//
// The byte order mark, which only MQTT allows, and Unicode's noncharacters, which only Chorale allows, are escaped in
// the same way: a percent sign, and their bytes in hexadecimal. A name that already looks like an escape gets "25"
// after its percent sign: "a%2Ab" in MQTT is "a%252Ab" in Chorale. All other percent signs stay as they are.
//
// So the translation is one to one. Each side can name every topic of the other, and no topic has two names. The
// only exceptions are reserved topics, and the topic "%", whose name in MQTT would be empty; see Hidden.
package names

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"chorale/internal/topic"
	"chorale/node/mqtt/packet"
)

// Topic returns the topic for an MQTT topic name. Errors are of type *packet.Error.
func Topic(name string) (string, error) {
	if err := check(name); err != nil {
		return "", packet.Errorf(packet.TopicNameInvalid, "invalid topic %.80q: %v", name, err)
	}
	if strings.ContainsAny(name, "+#") {
		return "", packet.Errorf(packet.TopicNameInvalid,
			"invalid topic %.80q: it has '+' or '#', which are only allowed in filters", name)
	}

	if !plain(name) {
		name = eachLevel(name, levelFromMQTT)
	}
	name = escapeMark(name)
	if err := topic.Validate(name); err != nil {
		return "", packet.Errorf(packet.TopicNameInvalid, "%v", err)
	}
	return name, nil
}

// Filter returns the filter for an MQTT topic filter. It gives prefixes such as "$share" no special meaning. Errors are
// of type *packet.Error.
func Filter(filter string) (string, error) {
	if err := check(filter); err != nil {
		return "", packet.Errorf(packet.TopicFilterInvalid, "invalid filter %.80q: %v", filter, err)
	}

	levels := strings.Split(filter, "/")
	for i, level := range levels {
		switch {
		case level == "+":
			levels[i] = "*"
		case level == "#" && i == len(levels)-1:
			levels[i] = "**"
		case strings.ContainsAny(level, "+#"):
			return "", packet.Errorf(packet.TopicFilterInvalid,
				"invalid filter %.80q: '+' and '#' must be whole levels, and '#' the last one, as in a/+/c/#", filter)
		default:
			levels[i] = levelFromMQTT(level)
		}
	}

	filter = escapeMark(strings.Join(levels, "/"))
	if err := topic.CheckFilters(filter); err != nil {
		return "", packet.Errorf(packet.TopicFilterInvalid, "%v", err)
	}
	return filter, nil
}

// MQTT returns the MQTT name of a valid, ordinary topic. It is the inverse of Topic.
func MQTT(name string) string {
	if plain(name) {
		return name
	}
	return eachLevel(unescapeMark(name), levelToMQTT)
}

// escapeMark keeps a name or filter from being reserved.
func escapeMark(s string) string {
	switch {
	case topic.Reserved(s):
		return topic.EscapedMark + s[1:]
	case likeMark(s):
		return "%25" + s[1:]
	}
	return s
}

func unescapeMark(s string) string {
	switch {
	case strings.HasPrefix(s, topic.EscapedMark):
		return "_" + s[len(topic.EscapedMark):]
	case likeMark(s):
		return "%" + s[len("%25"):]
	}
	return s
}

// likeMark reports whether a name begins with "%5F", "%255F" and so on.
func likeMark(s string) bool {
	return strings.HasPrefix(s, "%") && strings.HasPrefix(skip25(s[1:]), topic.EscapedMark[1:])
}

// Hidden reports whether MQTT keeps a topic from a filter that matches it in Chorale. A filter that starts with a
// wildcard doesn't match a topic that starts with '$' (section 4.7.2). No filter matches "%", because a client would
// disconnect when it gets an empty name. Both arguments are in Chorale's form.
func Hidden(filter, name string) bool {
	return name == "%" || (strings.HasPrefix(filter, "*") && strings.HasPrefix(name, "$"))
}

// maxBytes is the longest MQTT name that can stand for a topic: one in which each byte is escaped.
const maxBytes = 3 * topic.MaxBytes

// check applies the rules that must hold before the translation. It also bounds the work.
func check(s string) error {
	switch {
	case s == "" || len(s) > maxBytes:
		return fmt.Errorf("it has %d bytes; 1 to 1,024 are allowed", len(s))
	case !packet.ValidString(s):
		return errors.New("it is not UTF-8, or has a control character or a noncharacter")
	}
	return nil
}

// plain reports whether a name certainly needs no translation.
func plain(name string) bool {
	last := byte('/')
	for i := range len(name) {
		c := name[i]
		if c == '%' || c == '*' || c == '+' || c == '#' || c == '>' || c >= 0xEF || (c == '/' && last == '/') {
			return false
		}
		last = c
	}
	return last != '/'
}

func eachLevel(name string, translate func(string) string) string {
	levels := strings.Split(name, "/")
	for i, level := range levels {
		levels[i] = translate(level)
	}
	return strings.Join(levels, "/")
}

func levelFromMQTT(level string) string {
	switch {
	case level == "":
		return "%"
	case likeEmpty(level):
		return level + "25"
	}
	rest, wildcard := cutWildcard(level)
	return translate(rest, onlyMQTT, onlyChorale) + translate(wildcard, natsWildcard, nil)
}

func levelToMQTT(level string) string {
	switch {
	case level == "%":
		return ""
	case likeEmpty(level):
		return strings.TrimSuffix(level, "25")
	}
	rest, wildcard := cutWildcard(level)
	return translate(rest, onlyChorale, onlyMQTT) + translate(wildcard, nil, natsWildcard)
}

// cutWildcard splits off the end of a level if that makes it a topic.ForeignWildcard, or would do so without its
// escapes. In that place, only MQTT allows '>', and neither side allows '#' or '+'.
func cutWildcard(level string) (rest, wildcard string) {
	at := strings.LastIndexByte(level, '.') + 1
	digits, escaped := strings.CutPrefix(level[at:], "%")
	if level[at:] == ">" || (escaped && slices.Contains([]string{"23", "2B", "3E"}, skip25(digits))) {
		return level[:at], level[at:]
	}
	return level, ""
}

// likeEmpty reports whether a level is "%", "%25", "%2525" and so on.
func likeEmpty(level string) bool { return strings.HasPrefix(level, "%") && skip25(level[1:]) == "" }

func skip25(s string) string {
	for strings.HasPrefix(s, "25") {
		s = s[2:]
	}
	return s
}

// escape is a character, and the digits that follow the percent sign in its escape.
type escape struct {
	char   rune
	digits string
}

// These are the characters that only one side allows.
var (
	onlyMQTT     = escapes('*', '\uFEFF')
	onlyChorale  = escapes(append([]rune{'#', '+'}, noncharacters()...)...)
	natsWildcard = escapes('>') // see cutWildcard
)

func escapes(chars ...rune) (list []escape) {
	for _, c := range chars {
		list = append(list, escape{c, fmt.Sprintf("%X", string(c))})
	}
	return list
}

func noncharacters() (chars []rune) {
	for c := rune(0xFDD0); c <= 0xFDEF; c++ {
		chars = append(chars, c)
	}
	for c := rune(0xFFFE); c < unicode.MaxRune; c += 0x10000 {
		chars = append(chars, c, c+1)
	}
	return chars
}

// translate moves a level to the other side. It escapes the characters that the other side lacks, and unescapes those
// that it gains. Escapes of escapes become one step longer or shorter.
func translate(level string, lacks, gains []escape) string {
	var out strings.Builder
	done := 0
	for i, c := range level {
		if i < done {
			continue
		}
		if c != '%' {
			if at := slices.IndexFunc(lacks, func(e escape) bool { return e.char == c }); at >= 0 {
				out.WriteString("%" + lacks[at].digits)
			} else {
				out.WriteRune(c)
			}
			continue
		}

		digits := skip25(level[i+1:])
		follows := func(e escape) bool { return strings.HasPrefix(digits, e.digits) }
		switch at := slices.IndexFunc(gains, follows); {
		case at >= 0 && len(digits) == len(level[i+1:]):
			out.WriteRune(gains[at].char)
			done = i + 1 + len(gains[at].digits)
		case at >= 0:
			out.WriteByte('%')
			done = i + len("%25")
		case slices.ContainsFunc(lacks, follows):
			out.WriteString("%25")
		default:
			out.WriteByte('%')
		}
	}
	return out.String()
}
