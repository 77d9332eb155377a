package mirror

import (
	"bytes"
	"slices"
	"strconv"
	"time"

	"chorale/client"
	"chorale/internal/message"
)

// copier turns the messages of a source into those of a target.
//
// Mirrors in opposite directions would copy a message back and forth forever. So each copy has an origin header, which
// lists the clusters that it was copied from, followed by its first seq and time. A message that went from A through B
// to C lists "A,B", and a mirror from C to A skips it.
type copier struct {
	source    string   // from message.OriginID
	targets   []string // each ID that the target has had; a restore adds one
	prefix    string   // goes before the topic of each copy
	localOnly bool     // skip all copies that other mirrors have brought into the source
}

// copy returns the copy of a message, which shares no memory with it. It returns false if the mirror must skip it.
func (c *copier) copy(d client.Delivery) (_ client.Message, ok bool) {
	// The target doesn't know the source's groups. So an erasure of a topic there would miss its dead letters.
	if message.IsLetter(d.Topic, d.Headers) {
		return client.Message{}, false
	}

	origin, index := message.FindOrigin(d.Headers, d.Topic, d.Payload)
	visited, _, _ := bytes.Cut(origin, []byte(" "))
	reimported := string(visited) == c.source // it began here, and an operator has brought its copy back
	isCopy := origin != nil && !reimported
	if isCopy && (c.localOnly || c.hasTarget(visited)) {
		return client.Message{}, false
	}

	d = d.Clone()
	if origin != nil {
		d.Headers = slices.Delete(d.Headers, index, index+1)
	}

	value := make([]byte, 0, len(origin)+80)
	if isCopy { // add the source to the list, and keep the first seq and time
		value = append(append(value, visited...), ',')
		value = append(append(value, c.source...), origin[len(visited):]...)
	} else {
		value = append(append(value, c.source...), ' ')
		value = append(strconv.AppendUint(value, d.Seq, 10), ' ')
		value = d.Time.UTC().AppendFormat(value, time.RFC3339Nano)
	}

	// The header ends with a checksum of the topic and the payload. So a program's own message doesn't count as a copy,
	// even if the program passes on the headers of one.
	name := d.Topic
	if c.prefix != "" {
		name = c.prefix + "/" + name
	}
	header := client.Header{Key: client.HeaderOrigin, Value: message.AppendOriginSum(value, name, d.Payload)}
	return client.Message{Topic: name, Headers: append(d.Headers, header), Payload: d.Payload}, true
}

// hasTarget reports whether a list of clusters includes the target.
func (c *copier) hasTarget(clusters []byte) bool {
	return slices.ContainsFunc(c.targets, func(id string) bool { return bytes.Contains(clusters, []byte(id)) })
}

// rename gives a copy another topic, and its origin header the checksum that belongs to that.
func rename(m *client.Message, name string) {
	origin, index := message.FindOrigin(m.Headers, m.Topic, m.Payload)
	m.Topic, m.Headers[index].Value = name, message.AppendOriginSum(origin, name, m.Payload)
}
