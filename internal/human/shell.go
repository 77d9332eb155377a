package human

import (
	"regexp"
	"strings"
)

// People paste the commands that Chorale suggests into a shell. Any tenant can choose a name such as "a;reboot", so
// each name, filter and path in such a command must pass through one of these functions.

var plainWord = regexp.MustCompile(`^[\w./:,=@+-]+$`)

// Quote returns text in single quotes, as one word of a POSIX shell.
func Quote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }

// Word is like Quote, but leaves out quotes that aren't needed.
func Word(text string) string {
	if plainWord.MatchString(text) {
		return text
	}
	return Quote(text)
}

// Argument is like Word, for the last word of a command. It keeps a name such as --yes from being taken for a flag.
func Argument(text string) string {
	if strings.HasPrefix(text, "-") {
		return "-- " + Word(text)
	}
	return Word(text)
}
