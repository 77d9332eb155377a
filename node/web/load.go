package web

import (
	"cmp"
	"net/http"
	"strconv"

	"chorale/api"
	"chorale/internal/message"
	"chorale/node/service"
)

// This file serves the short reads of one topic: its latest message (get), and its messages and version (load). A
// topic's version is its last seq.

func (x *exchange) get() error {
	stale, staleErr := x.flag("stale")
	at, atErr := x.moment("at")
	if err := cmp.Or(staleErr, atErr); err != nil {
		return err
	}

	if at != nil {
		m, err := unary(x, service.Get, &api.GetRequest{Topic: x.name, Text: true, AllowStale: stale, At: at})
		if err != nil {
			return err
		}
		return x.replyJSON(http.StatusOK, m.JSON())
	}

	page, err := unary(x, service.GetPage, &api.TopicLoad{Topic: x.name, AllowStale: stale, OnlyLast: true})
	if err != nil {
		return err
	}
	return x.replyRecords(page.Records, func(body []byte) []byte {
		last, _, _ := message.Split(page.Records) // the page is checked
		body = appendMessageFields(append(body, '{'), last, x.name)
		return appendIfTrue(body, "stale", page.Stale)
	})
}

func (x *exchange) load() error {
	after, afterErr := x.number("after", 0, unlimited)
	allowGaps, gapsErr := x.flag("allow_gaps")
	stale, staleErr := x.flag("stale")
	if err := cmp.Or(afterErr, gapsErr, staleErr); err != nil {
		return err
	}

	q := &api.TopicLoad{Topic: x.name, AfterVersion: after, AllowGaps: allowGaps, AllowStale: stale}
	page, err := unary(x, service.LoadPage, q)
	if err != nil {
		return err
	}

	return x.replyRecords(page.Records, func(body []byte) []byte {
		body = append(body, `{"messages":[`...)
		opening := "{"
		for r := range message.Records(page.Records) {
			body = append(appendMessageFields(append(body, opening...), r, x.name), '}')
			opening = ",{"
		}

		body = strconv.AppendUint(append(body, `],"version":`...), page.Version, 10)
		body = strconv.AppendBool(append(body, `,"more":`...), page.More)
		body = appendIfTrue(body, "stale", page.Stale)
		return appendIfTrue(body, "partial", page.Partial)
	})
}

// replyRecords sends the JSON object that write appends for the records, and adds its closing brace.
func (x *exchange) replyRecords(records []byte, write func(body []byte) []byte) error {
	buffer := api.Buffers.Get(2 * len(records))
	defer api.Buffers.Put(buffer)
	return x.reply(http.StatusOK, jsonType, append(write((*buffer)[:0]), "}\n"...))
}

// appendIfTrue appends a further field, unless its value is false.
func appendIfTrue(dst []byte, name string, value bool) []byte {
	if !value {
		return dst
	}
	return append(dst, `,"`+name+`":true`...)
}
