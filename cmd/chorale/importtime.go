package main

import (
	"slices"

	"chorale/client"
	"chorale/cmd/internal/messagefile"
	"chorale/internal/message"
)

// The cluster gives each message the time at which it is stored. So an import keeps the input's time in a header.

const originalTimeHeader = "chorale-original-time"

// headersWithTime returns the headers of an entry, with its original time if it has a time. If an import or a mirror
// has copied the message before, the entry's time is only that of the copy, so the one in the headers wins.
func headersWithTime(e messagefile.Entry) []client.Header {
	imported := slices.ContainsFunc(e.Headers, func(h client.Header) bool { return h.Key == originalTimeHeader })
	if imported || e.Time == "" {
		return e.Headers
	}

	original := e.Time
	if origin, mirrored := (client.Delivery{Topic: e.Topic, Headers: e.Headers, Payload: e.Payload}).Origin(); mirrored {
		original = messagefile.FormatTime(origin.Time)
	}
	return append(slices.Clip(e.Headers), client.Header{Key: originalTimeHeader, Value: []byte(original)})
}

func checkHeaderLimits(headers []client.Header) error {
	return message.Draft{Headers: headers}.Validate(0)
}
