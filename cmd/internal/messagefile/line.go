package messagefile

import (
	"bytes"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"regexp"

	"chorale/client"
	"chorale/internal/topic"
)

// quotedCell matches a cell in which a spreadsheet has doubled the quotes.
var quotedCell = regexp.MustCompile(`^"[^"]*(""[^"]*)+"$`)

var errCR = errors.New(`lines seem to end with CR alone: convert them with tr '\r' '\n', or use chorale import`)

// ParseLine returns the message in a line that is a JSON object, or a topic, a tab and a payload. The payload is taken
// as it is, so a line that seems to be from a spreadsheet is refused. The message can point into the line.
// A line without a message gives ErrNoMessage.
func ParseLine(line []byte) (client.Message, error) {
	line = trimMark(line)
	name, payload, hasTab := bytes.Cut(line, []byte("\t"))
	_, afterCR, hasCR := bytes.Cut(line, []byte("\r"))

	switch isObject := bytes.HasPrefix(bytes.TrimLeft(line, " "), []byte("{")); {
	case isBlank(line):
		return client.Message{}, ErrNoMessage
	case isObject && (!hasTab || isJSON(line)):
		e, err := parseMessage(line)
		switch {
		case err == nil && topic.Builtin(e.Topic):
			err = ErrNoMessage
		case err == nil || err == ErrNoMessage:
		case hasCR && !isJSON(line):
			err = errCR
		default:
			err = fmt.Errorf("%w. If the whole line is the payload, give the topic as an argument", err)
		}
		return e.Message, err
	case !hasTab:
		return client.Message{}, errors.New("no tab: want topic, tab, payload, or give the topic as an argument. " +
			"For CSV or a JSON array, use chorale import")
	case bytes.Contains(afterCR, []byte("\t")):
		return client.Message{}, errCR
	}

	m := client.Message{Topic: string(name), Payload: payload}
	switch {
	case textOutput.Match(line):
		return m, errors.New("this is the text output of chorale subscribe: add --json to that command")
	case bytes.EqualFold(name, []byte("topic")) && bytes.EqualFold(payload, []byte("payload")):
		return m, errors.New("this is the header of a table: remove it, or use chorale import")
	case isQuoted(name), isQuoted(payload) && quotedCell.Match(payload) && !isJSON(payload):
		return m, errors.New("a cell has a spreadsheet's quotes: use chorale import, which needs a header line. " +
			"To keep the quotes, write the message as a JSON line")
	}
	return m, topic.CheckPublishable(m.Topic)
}

func isQuoted(cell []byte) bool { return len(cell) >= 2 && cell[0] == '"' && cell[len(cell)-1] == '"' }

// isJSON checks only the syntax, so that parseMessage can say what else is wrong.
func isJSON(text []byte) bool {
	return jsontext.Value(text).IsValid(jsontext.AllowInvalidUTF8(true), jsontext.AllowDuplicateNames(true))
}
