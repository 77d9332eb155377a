package main

import (
	"bufio"
	"bytes"
	"cmp"
	"strconv"
	"time"
	"unicode"
	"unicode/utf8"

	"chorale/client"
	"chorale/cmd/internal/cli"
)

// This file prints single messages, for all commands that read them.

// The output formats of a message.
const (
	formatText = "text"
	formatJSON = "json"
	formatRaw  = "raw"
)

// messagePrinter returns a function that writes one message in a format.
func messagePrinter(format string) func(*bufio.Writer, client.Delivery) error {
	switch format {
	case formatJSON:
		return printJSON
	case formatRaw:
		return printRaw
	default:
		return printText
	}
}

// printText writes seq, time, topic and payload, separated by tabs. It quotes a payload that isn't one
// line of printable text, so that each message is one line.
func printText(w *bufio.Writer, d client.Delivery) error {
	b := strconv.AppendUint(w.AvailableBuffer(), d.Seq, 10)
	b = append(b, '\t')
	b = d.Time.UTC().AppendFormat(b, "2006-01-02T15:04:05.000000Z")
	b = append(b, '\t')
	b = append(b, d.Topic...)
	b = append(b, '\t')
	if printable(d.Payload) {
		b = append(b, d.Payload...)
	} else {
		b = strconv.AppendQuote(b, string(d.Payload))
	}
	_, err := w.Write(append(b, '\n'))
	return err
}

// printable reports whether a payload can be printed without quotes. A payload that starts with a quote must be
// quoted, or it would be mistaken for quoted output.
func printable(b []byte) bool {
	startsWithQuote := len(b) > 0 && b[0] == '"'
	if startsWithQuote || !utf8.Valid(b) {
		return false
	}
	return !bytes.ContainsFunc(b, func(r rune) bool { return unicode.IsControl(r) && r != '\t' })
}

func printRaw(w *bufio.Writer, d client.Delivery) error {
	return cmp.Or(printPayload(w, d), w.WriteByte('\n'))
}

func printPayload(w *bufio.Writer, d client.Delivery) error {
	_, err := w.Write(d.Payload)
	return err
}

// jsonMessage is the JSON form of a message. Payloads, header keys and header values that aren't UTF-8 are in base64.
type jsonMessage struct {
	Seq           uint64       `json:"seq"`
	Prev          uint64       `json:"prev"`
	Time          string       `json:"time"`
	Topic         string       `json:"topic"`
	Publisher     string       `json:"publisher,omitempty"`
	Headers       []jsonHeader `json:"headers,omitempty"`
	Payload       *string      `json:"payload,omitempty"`
	PayloadBase64 []byte       `json:"payload_base64,omitempty"`
}

type jsonHeader struct {
	Key         *string `json:"key,omitempty"`
	KeyBase64   []byte  `json:"key_base64,omitempty"`
	Value       *string `json:"value,omitempty"`
	ValueBase64 []byte  `json:"value_base64,omitempty"`
}

func printJSON(w *bufio.Writer, d client.Delivery) error { return printJSONLine(w, toJSONMessage(d)) }

func toJSONMessage(d client.Delivery) jsonMessage {
	m := jsonMessage{Seq: d.Seq, Prev: d.Prev, Time: d.Time.UTC().Format(time.RFC3339Nano), Topic: d.Topic}
	m.Publisher = d.Publisher()
	m.Payload, m.PayloadBase64 = jsonBytes(d.Payload)
	for _, h := range d.Headers {
		key, keyBase64 := jsonBytes([]byte(h.Key))
		value, valueBase64 := jsonBytes(h.Value)
		m.Headers = append(m.Headers, jsonHeader{key, keyBase64, value, valueBase64})
	}
	return m
}

func printJSONLine(w *bufio.Writer, v any) error { return cli.JSONEncoder(w).Encode(v) }

// jsonBytes returns b as text if it is valid UTF-8, and otherwise as bytes. The other result is nil.
func jsonBytes(b []byte) (text *string, other []byte) {
	if !utf8.Valid(b) {
		return nil, b
	}
	s := string(b)
	return &s, nil
}
