package client

import (
	"bytes"
	"slices"
	"strconv"
	"strings"
	"time"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// HeaderOrigin is the key of the header that a mirror adds to each copy. See Delivery.Origin.
const HeaderOrigin = message.OriginHeader

// Origin says where a copied message was first published.
type Origin struct {
	// Clusters has the first 16 digits of the ID of each cluster that the message was copied from. It begins with the
	// one in which the message was published.
	Clusters []string
	// Seq and Time are those that the message has in that cluster.
	Seq  uint64
	Time time.Time
}

// Origin returns where the message comes from, if a mirror has stored it. The header has a checksum of the topic and
// the payload. So a program's own message doesn't count as a copy, even if it has the headers of one.
func (d Delivery) Origin() (_ Origin, ok bool) {
	value, _ := findOrigin(d)
	fields := strings.Split(string(value), " ")
	if len(fields) != 3 {
		return Origin{}, false
	}
	seq, seqErr := strconv.ParseUint(fields[1], 10, 64)
	t, timeErr := time.Parse(time.RFC3339Nano, fields[2])
	if seqErr != nil || timeErr != nil {
		return Origin{}, false
	}
	return Origin{Clusters: strings.Split(fields[0], ","), Seq: seq, Time: t}, true
}

// findOrigin returns the value of a valid header without its checksum, and the header's index. The value has the form
// "CLUSTER,CLUSTER SEQ TIME". It is nil if the message is no copy.
func findOrigin(d Delivery) (value []byte, index int) {
	for i, h := range slices.Backward(d.Headers) {
		if h.Key == HeaderOrigin {
			return message.CutOriginSum(h.Value, d.Topic, d.Payload), i
		}
	}
	return nil, -1
}

// copier turns the messages of a source into those of a target. It isn't safe for concurrent use.
type copier struct {
	source, target      string // from message.OriginID
	prefix              string
	localOnly, copyBack bool

	time     time.Time // that of the last message
	timeText []byte
}

// route says whether a mirror passes on a message or a deletion.
type route int

const (
	routeCopy     route = iota
	routeReturned       // it comes from the target
	routeForeign        // see MirrorOptions.LocalOnly
)

// route decides about what has passed the given clusters before the source.
func (c *copier) route(via string) route {
	switch {
	case via == "":
		return routeCopy
	case strings.Contains(via, c.target):
		return routeReturned
	case c.localOnly:
		return routeForeign
	}
	return routeCopy
}

// copy returns the copy of a message, if its route is routeCopy. It may change d.Headers.
func (c *copier) copy(d Delivery) (message.Entry, route) {
	origin, index := findOrigin(d)
	value := make([]byte, 0, len(origin)+80)
	if origin == nil {
		if !d.Time.Equal(c.time) {
			c.time, c.timeText = d.Time, d.Time.UTC().AppendFormat(c.timeText[:0], time.RFC3339Nano)
		}
		value = append(append(value, c.source...), ' ')
		value = append(strconv.AppendUint(value, d.Seq, 10), ' ')
		value = append(value, c.timeText...)
	} else {
		clusters, _, _ := bytes.Cut(origin, []byte(" "))
		if r := c.route(string(clusters)); r == routeForeign || r == routeReturned && !c.copyBack {
			return message.Entry{}, r
		}
		value = append(append(value, clusters...), ',')
		value = append(append(value, c.source...), origin[len(clusters):]...)
		d.Headers = slices.Delete(d.Headers, index, index+1)
	}
	name := topic.Prefixed(c.prefix, d.Topic)
	headers := append(d.Headers, Header{Key: HeaderOrigin, Value: message.AppendOriginSum(value, name, d.Payload)})
	return message.Entry{Topic: name, Draft: message.Draft{Headers: headers, Payload: d.Payload}}, routeCopy
}
