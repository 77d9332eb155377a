package messagefile

import (
	"bytes"
	"encoding/json/jsontext"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"chorale/client"
	"chorale/internal/topic"
)

// Template is a topic name with placeholders for the fields of a record, such as bank/{account}.
type Template struct {
	fields []string
	texts  []string // before each field, and after the last one
}

var placeholder = regexp.MustCompile(`\{[^{}]+\}`)

// ParseTemplate fails if a template is invalid, or if it could give different values the same topic.
func ParseTemplate(text string) (*Template, error) {
	t := &Template{texts: placeholder.Split(text, -1)}
	for i, field := range placeholder.FindAllString(text, -1) {
		if i > 0 && !strings.Contains(t.texts[i], "/") { // with {a}{b}, "1" and "11" would get the topic of "11" and "1"
			return nil, fmt.Errorf("%q has several placeholders in one level: separate them with slashes", text)
		}
		t.fields = append(t.fields, field[1:len(field)-1])
	}

	example := strings.Join(t.texts, "FIELD")
	if strings.ContainsAny(example, "{}") {
		return nil, fmt.Errorf("%q has a brace without a field's name: write it like 'bank/{account}'", text)
	}
	return t, topic.CheckPublishable(example)
}

// find returns the index of a name, or -1. If no name is equal, it takes the only one that differs in letter case.
func find(names []string, name string) int {
	if i := slices.Index(names, name); i >= 0 {
		return i
	}

	similar := func(other string) bool { return strings.EqualFold(other, name) }
	i := slices.IndexFunc(names, similar)
	if slices.ContainsFunc(names[i+1:], similar) {
		return -1
	}
	return i
}

// checkFields fails unless the names have all fields of the template.
func (t *Template) checkFields(names []string) error {
	for _, field := range t.fields {
		if find(names, field) < 0 {
			return fmt.Errorf("--topic needs the field %q, but there is only %s", field, list(names))
		}
	}
	return nil
}

// list returns some names for an error.
func list(names []string) string {
	const most = 20
	text := strings.Trim(fmt.Sprintf("%.40q", names[:min(len(names), most)]), "[]")
	if len(names) > most {
		text += " and more"
	}
	return text
}

// entry returns the message for a record. Its payload is valid until the record is reset.
func (t *Template) entry(r *record) (e Entry, err error) {
	e.Payload = r.close()
	e.Topic, err = t.fill(r)
	if err != nil {
		return e, err
	}

	if i := find(r.names, "time"); i >= 0 && r.values[i].Kind() == '"' { // a number has no unit
		time, _ := jsontext.AppendUnquote(nil, r.values[i]) // it is valid
		e.Time = string(time)
	}
	return e, check(e.Message)
}

// fill returns the topic of a record.
func (t *Template) fill(r *record) (string, error) {
	name := t.texts[0]
	for i, field := range t.fields {
		index := find(r.names, field)
		if index < 0 {
			return "", t.checkFields(r.names)
		}

		value := r.values[index]
		switch value.Kind() {
		case '{', '[', 'n':
			return "", fmt.Errorf("the field %q is %.40s, but --topic needs a text or a number", field, value)
		case '"':
			value, _ = jsontext.AppendUnquote(nil, value) // it is valid
		case '0': // pandas turns a column of integers into floats if a value is missing
			if whole, fraction, _ := bytes.Cut(value, []byte(".")); len(bytes.Trim(fraction, "0")) == 0 {
				value = whole
			}
		}
		if err := checkName(field, string(value)); err != nil {
			return "", err
		}
		// Unlike a key, this is text. Its other spellings would be percent-encoded, and an erasure would leave them.
		name += client.KeyLevel([]byte(topic.Compose(string(value)))) + t.texts[i+1]
	}
	return name, nil
}

// checkName refuses a value that would give a topic which looks like another one.
func checkName(field, value string) error {
	switch {
	case value == "":
		return fmt.Errorf("the field %q is empty, so there is no topic: fill it in", field)
	case value != strings.TrimSpace(value):
		return fmt.Errorf("the field %q is %.80q, so its topic would look like another one: remove the blanks", field, value)
	}
	return nil
}
