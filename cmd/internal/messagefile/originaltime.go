package messagefile

import (
	"slices"

	"chorale/client"
)

// OriginalTimeHeader has the time that a message had in the input of an import. The cluster gives each message the time
// at which it is stored.
const OriginalTimeHeader = "chorale-original-time"

// HeadersWithTime returns the headers of an entry, with its original time if it has a time. If an import or a mirror
// has copied the message before, the entry's time is only that of the copy, so the one in the headers wins.
func (e Entry) HeadersWithTime() []client.Header {
	imported := slices.ContainsFunc(e.Headers, func(h client.Header) bool { return h.Key == OriginalTimeHeader })
	if imported || e.Time == "" {
		return e.Headers
	}

	original := e.Time
	if origin, mirrored := (client.Delivery{Topic: e.Topic, Headers: e.Headers, Payload: e.Payload}).Origin(); mirrored {
		original = FormatTime(origin.Time)
	}
	return append(slices.Clip(e.Headers), client.Header{Key: OriginalTimeHeader, Value: []byte(original)})
}
