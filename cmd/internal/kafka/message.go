package kafka

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"chorale/client"
	"chorale/cmd/internal/messagefile"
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

	example := t.fill("TOPIC", 0, []byte("KEY"))
	if strings.ContainsAny(example, "{}") {
		return fmt.Errorf("%q has an unknown placeholder: use {key}, {topic} or {partition}", t)
	}
	return topic.CheckPublishable(example)
}

func (t Template) fill(kafkaTopic string, partition int32, key []byte) string {
	name := strings.ReplaceAll(string(t), "{partition}", strconv.Itoa(int(partition)))
	if strings.Contains(name, "{topic}") {
		name = strings.ReplaceAll(name, "{topic}", client.KeyLevel([]byte(kafkaTopic)))
	}
	return strings.ReplaceAll(name, "{key}", client.KeyLevel(key)) // last, because a key can look like a placeholder
}

// message returns the message for a record. It fails if the topic is invalid, or if the record has a header that could
// be mistaken for an added one. It doesn't check the sizes of the headers and the payload.
func (t Template) message(p *partition, r *record) (client.Message, error) {
	const mostAdded = 5

	e := messagefile.Entry{Message: client.Message{Topic: t.fill(p.source.name, p.number, r.key), Payload: r.value}}
	if err := topic.CheckPublishable(e.Topic); err != nil {
		return e.Message, fmt.Errorf("%w: such keys need a template without {key}", err)
	}

	var nulls []string
	for i, h := range r.headers {
		if strings.HasPrefix(h.Key, headerPrefix) {
			return e.Message, fmt.Errorf("the header %.80q has a name that the import reserves", h.Key)
		}
		if h.Value == nil {
			nulls = append(nulls, strconv.Itoa(i))
		}
	}

	e.Headers = append(make([]client.Header, 0, len(r.headers)+mostAdded), r.headers...)
	add := func(key string, value []byte) { e.Headers = append(e.Headers, client.Header{Key: key, Value: value}) }
	add(headerSource, fmt.Appendf(nil, "%s/%d/%d", p.source.name, p.number, r.offset))
	if r.key != nil {
		add(headerKey, r.key)
	}
	if r.value == nil {
		add(headerTombstone, []byte("true"))
	}
	if nulls != nil {
		add(headerNulls, []byte(strings.Join(nulls, ",")))
	}

	if r.hasTime() {
		e.Time = messagefile.FormatTime(time.UnixMilli(r.time))
	}
	e.Headers = e.HeadersWithTime()
	return e.Message, nil
}
