package client

import (
	"strconv"
	"strings"
	"time"

	"chorale/internal/message"
)

// HeaderOrigin is the key of the header that a mirror adds to each copy. See Delivery.Origin.
// Mirrors read it so that they never copy a message back to a cluster that it has come from. Experimental.
const HeaderOrigin = "chorale-origin"

// Origin says where a copied message was first published. Experimental.
type Origin struct {
	// Clusters has the first 16 digits of the ID of each cluster that the message was copied from. It begins with the
	// one in which the message was published.
	Clusters []string
	// Seq and Time are those that the message has in that cluster.
	Seq  uint64
	Time time.Time
}

// Origin returns where the message comes from, if a mirror has stored it. The header has a checksum of the topic and
// the payload. So a program's own message doesn't count as a copy, even if it has the headers of one. Experimental.
func (d Delivery) Origin() (_ Origin, ok bool) {
	value, _ := message.FindOrigin(d.Headers, d.Topic, d.Payload) // "CLUSTER,CLUSTER SEQ TIME", or nil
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
