package kcat

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"chorale/client"
	"chorale/internal/topic"
)

// These headers keep the parts of a record for which a message has no field.
const (
	headerPrefix    = "chorale-kafka-"
	headerSource    = headerPrefix + "source"       // TOPIC/PARTITION/OFFSET
	headerKey       = headerPrefix + "key"          // missing if the key is null
	headerTombstone = headerPrefix + "tombstone"    // "true" if the payload is null
	headerNulls     = headerPrefix + "null-headers" // the indexes of the headers whose values are null, such as "0,2"
)

// Template is a topic name that can have the placeholders {key}, {topic} and {partition}.
type Template string

// Check returns an error if the template is invalid or ambiguous.
func (t Template) Check() error {
	for level := range strings.SplitSeq(string(t), "/") {
		// With {key}{partition}, the key "a1" in partition 1 would get the topic of the key "a" in partition 11.
		if strings.Count(level, "{") > 1 {
			return fmt.Errorf("the level %q has several placeholders: separate them with slashes", level)
		}
	}

	example := t.fill(Record{Topic: "TOPIC", Key: []byte("KEY")})
	if strings.ContainsAny(example, "{}") {
		return fmt.Errorf("%q has an unknown placeholder: use {key}, {topic} or {partition}", t)
	}
	return topic.CheckPublishable(example)
}

func (t Template) fill(r Record) string {
	name := strings.ReplaceAll(string(t), "{partition}", strconv.Itoa(int(r.Partition)))
	name = strings.ReplaceAll(name, "{topic}", client.KeyLevel([]byte(r.Topic)))
	return strings.ReplaceAll(name, "{key}", client.KeyLevel(r.Key)) // last, because a key can look like a placeholder
}

// Message returns the message for a record, without its time. It fails if the topic is invalid, or if the record has a
// header that could be mistaken for an added one. It doesn't check the sizes of the headers and the payload.
func (t Template) Message(r Record) (client.Message, error) {
	m := client.Message{Topic: t.fill(r), Headers: slices.Clone(r.Headers), Payload: r.Payload}
	if err := topic.CheckPublishable(m.Topic); err != nil {
		return m, fmt.Errorf("%w: such keys need a template without {key}", err)
	}

	var nulls []string
	for i, h := range r.Headers {
		if strings.HasPrefix(h.Key, headerPrefix) {
			return m, fmt.Errorf("the header %.80q has a name that the import reserves: rename it in the input", h.Key)
		}
		if h.Value == nil {
			nulls = append(nulls, strconv.Itoa(i))
		}
	}

	add := func(key string, value []byte) { m.Headers = append(m.Headers, client.Header{Key: key, Value: value}) }
	add(headerSource, fmt.Appendf(nil, "%s/%d/%d", r.Topic, r.Partition, r.Offset))
	if r.Key != nil {
		add(headerKey, r.Key)
	}
	if r.Payload == nil {
		add(headerTombstone, []byte("true"))
	}
	if nulls != nil {
		add(headerNulls, []byte(strings.Join(nulls, ",")))
	}
	return m, nil
}
