package web

import (
	"mime"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/node/service"
	"chorale/node/transport/compression"
)

// This file serves GET /v1/messages and POST /v1/read, and chooses the form of the response. readquery.go parses what
// to read, and events.go writes it.

// streamType returns the content type in which the client wants a stream.
func (x *exchange) streamType() string {
	accepted := strings.Join(x.r.Header.Values("Accept"), ",")
	for _, contentType := range []string{framesType, sseType} {
		if strings.Contains(accepted, contentType) {
			return contentType
		}
	}
	return ndjsonType
}

// framesParameters returns the parameters with which the client accepts frames, or nil.
func (x *exchange) framesParameters() map[string]string {
	for entry := range strings.SplitSeq(strings.Join(x.r.Header.Values("Accept"), ","), ",") {
		if contentType, parameters, _ := mime.ParseMediaType(entry); contentType == framesType {
			return parameters
		}
	}
	return nil
}

func (x *exchange) subscribe() error {
	q, err := x.readRequest()
	if err != nil {
		return err
	}
	q.Text = true

	if err := topic.CheckSubscriptionSize(slices.Concat(q.Filters, q.AddFilters)); err != nil {
		return invalid("%v", err)
	}

	w := &eventWriter{x: x, format: x.streamType(), backward: q.Backward}
	accepted := x.framesParameters()
	w.columns = accepted["layout"] == "columns"
	q.AcceptPacked = accepted["packed"] == "zstd" && !q.Backward
	w.id = x.lastEventID()
	w.padded = x.query.Has("padding") || x.query.Has("evs_preamble")
	w.limit, err = x.number("limit", 1, unlimited)
	if err != nil {
		return err
	}
	w.wait, err = x.duration("wait")
	if err != nil {
		return err
	}
	if q.AcceptPacked {
		q.Compress, err = x.flag("compress")
	} else {
		w.gzip, err = x.compressor()
	}
	if err != nil {
		return err
	}

	// The ID with which a client reconnects takes precedence over the start in its URL.
	if w.id == endID {
		x.w.WriteHeader(http.StatusNoContent)
		return nil
	}
	if err := w.resumeAtID(q); err != nil {
		return err
	}

	if w.format == framesType {
		return w.finish(stream(x, service.ReadBatches, q, w.takeBatches))
	}
	return w.finish(stream(x, service.Read, q, w.takeMessages))
}

func (x *exchange) reportHandled() error {
	seq, err := parseNumber("seq", x.query.Get("seq"), 0, unlimited)
	if err != nil {
		return err
	}
	return x.replyObject(unary(x, service.ReportHandled, &api.ReportHandledRequest{SubscriptionId: x.name, Seq: seq}))
}

func (x *exchange) catchUp() error {
	return x.replyObject(unary(x, service.CatchUp, &api.CatchUpRequest{SubscriptionId: x.name}))
}

// compressor returns nil unless the client asks for compression. Accept-Encoding alone isn't enough, because browsers
// and many libraries always send it, even on links where compression would only slow them down.
func (x *exchange) compressor() (*compression.Stream, error) {
	if wanted, err := x.flag("compress"); !wanted {
		return nil, err
	}
	if !acceptsGzip(x.r.Header.Values("Accept-Encoding")) {
		return nil, invalid("compress is set, but Accept-Encoding lacks gzip: add the header, or use curl --compressed")
	}
	return new(compression.Stream), nil
}

// acceptsGzip interprets the values of Accept-Encoding, such as "br, gzip;q=0.5". A weight of 0 refuses an encoding.
func acceptsGzip(values []string) bool {
	accepted := map[string]bool{}
	for entry := range strings.SplitSeq(strings.ToLower(strings.Join(values, ",")), ",") {
		name, parameter, _ := strings.Cut(entry, ";")
		if name = strings.TrimSpace(name); name != compression.Name && name != "*" {
			continue
		}
		weight, err := strconv.ParseFloat(strings.TrimPrefix(strings.TrimSpace(parameter), "q="), 64)
		accepted[name] = err != nil || weight > 0
	}

	if ok, listed := accepted[compression.Name]; listed {
		return ok
	}
	return accepted["*"]
}
