package cli

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"chorale/internal/textfile"
)

// This file reads config files. A line means what it looks like, or is refused: a comment that became part of a path
// would put the data on another disk. Errors never quote a line or a value, because it may be a secret.

// readConfig returns a UsageError only if the content is wrong. A file that can't be read may be mounted later.
func readConfig(path string, allowed []string, parse valueParser) (map[string]setting, error) {
	text, err := textfile.Read(path, textfile.SettingsBytes)
	if err != nil {
		return nil, err
	}
	return parseConfig(path, text, allowed, parse)
}

var (
	lineEnd = regexp.MustCompile(`\r\n|[\n\r\x{85}\x{2028}\x{2029}]`)
	// keyShape matches what could be the name of a flag. Secrets are too long to match, so errors don't quote them.
	keyShape = regexp.MustCompile(`^[\w-]{1,24}$`)
)

// parseConfig reads lines "key = value". It skips empty lines and comments. If allowed is nil, any key is.
func parseConfig(path, text string, allowed []string, parse valueParser) (map[string]setting, error) {
	out := map[string]setting{}
	for i, line := range lineEnd.Split(text, -1) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}

		place := fmt.Sprintf("%s:%d", path, i+1)
		key, value, ok := strings.Cut(line, "=")
		if key = strings.TrimSpace(key); !ok || !keyShape.MatchString(key) {
			return nil, Usagef("%s: want a line \"key = value\" in UTF-8", place)
		}
		if allowed != nil && !slices.Contains(allowed, key) {
			return nil, Usagef("%s: unknown key %q%s", place, key, didYouMean(key, allowed, ""))
		}
		if before, twice := out[key]; twice {
			return nil, Usagef("%s: key %q is already set by %s", place, key, before.place)
		}

		value, err := parse(value)
		if err != nil {
			return nil, Usagef("%s: %s: %w", place, key, err)
		}
		out[key] = setting{value, place + ": " + key}
	}
	return out, nil
}

var (
	// quotedValue matches a value in quotes, and a comment. There are no escapes, so a path can have backslashes.
	quotedValue = regexp.MustCompile(`^(?:"([^"]*)"|'([^']*)')[\t\pZ]*(?:#.*)?$`)
	// As in a shell, a comment begins only after a blank.
	comment = regexp.MustCompile(`[\t\pZ]#.*`)
	// otherSyntax matches the quotes, lists, variables, comments and terminators of other languages.
	otherSyntax = regexp.MustCompile("^[\"'`„‚\\p{Pi}\\p{Pf}=[$]|[\\t\\pZ](;|//)|[;,\\\\]$")
	// variable matches $HOME, ${HOME}, $(pwd) and %APPDATA%, but not the escapes of a URL, such as %C3%A9.
	variable = regexp.MustCompile(`\$[\w{(]|%[A-Za-z_][\w()]{2,}%`)
	// ipv6 matches an address such as [::1]:7070, which is no list.
	ipv6 = regexp.MustCompile(`^\[[^\]\s"']*:[^\]\s"']*\]:\d`)
)

// A valueParser returns the value in the text after an equals sign.
type valueParser func(text string) (string, error)

// parseSavedValue is the valueParser for contexts. Contexts.Save puts double quotes around a value, whatever it has.
func parseSavedValue(text string) (string, error) {
	value, err := parseValue(text)
	if err != nil && len(text) > 2 && strings.HasPrefix(text, ` "`) && strings.HasSuffix(text, `"`) {
		return text[2 : len(text)-1], nil
	}
	return value, err
}

// parseValue is the valueParser for files that people write. As in a shell, only single quotes make a $ literal.
func parseValue(text string) (string, error) {
	invisible := func(r rune) bool { return r != '\t' && unicode.In(r, unicode.Cc, unicode.Cf) }

	value := strings.TrimSpace(comment.ReplaceAllString(text, ""))
	quoted := quotedValue.FindStringSubmatch(strings.TrimSpace(text))
	if quoted != nil {
		value = quoted[1] + quoted[2]
	}

	switch {
	case !utf8.ValidString(value):
		return "", errors.New("the value isn't UTF-8: save the file as UTF-8")
	case variable.MatchString(value) && (quoted == nil || quoted[2] == ""):
		return "", errors.New("the value has a variable, but config files don't expand $NAME or %NAME%: " +
			"write the value out, or put it in single quotes if you mean these characters")
	case quoted != nil:
		return value, nil
	case strings.ContainsFunc(value, invisible):
		return "", errors.New("the value has an invisible character: type it again")
	case otherSyntax.MatchString(value) && !ipv6.MatchString(value):
		return "", errors.New("the value has extra, unmatched or curly quotes, or the syntax of another kind of " +
			"file: write it plainly or in one pair of straight quotes, and begin a comment with #")
	}
	return value, nil
}
