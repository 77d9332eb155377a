package main

import (
	"bufio"
	"strings"
	"testing"
	"time"

	"chorale/client"
)

func TestOutput(t *testing.T) {
	at := time.Date(2026, 1, 31, 9, 0, 0, 123456789, time.UTC)
	message := func(payload string, headers ...client.Header) client.Delivery {
		return client.Delivery{Seq: 12, Prev: 7, Time: at, Topic: "app/ü <b>", Headers: headers, Payload: []byte(payload)}
	}
	const head = "12\t2026-01-31T09:00:00.123456Z\tapp/ü <b>\t"
	const jsonHead = `{"seq":12,"prev":7,"time":"2026-01-31T09:00:00.123456789Z","topic":"app/ü <b>",`
	for _, c := range []struct {
		format string
		in     client.Delivery
		want   string
	}{
		{formatText, message("order 1"), head + "order 1"},
		{formatText, message(""), head},
		{formatText, message(`{"id":1}`), head + `{"id":1}`},
		{formatText, message("two\nlines"), head + `"two\nlines"`},
		{formatText, message("\xff\x00"), head + `"\xff\x00"`},
		{formatText, message("\x1b[31mred"), head + `"\x1b[31mred"`},
		{formatText, message("\u009b31mred"), head + `"\u009b31mred"`},
		{formatText, message("a\tü"), head + "a\tü"},
		{formatText, message(`"quoted`), head + `"\"quoted"`},
		{formatRaw, message("two\nlines\x00"), "two\nlines\x00"},
		{formatJSON, message("a<b\n"), jsonHead + `"payload":"a<b\n"}`},
		{formatJSON, message(""), jsonHead + `"payload":""}`},
		{formatJSON, message("\xff"), jsonHead + `"payload_base64":"/w=="}`},
		{formatJSON, message("x", client.Header{Key: "k", Value: []byte("v")}, client.Header{Key: "b", Value: []byte{0xff}}),
			jsonHead + `"headers":[{"key":"k","value":"v"},{"key":"b","value_base64":"/w=="}],"payload":"x"}`},
		{
			formatJSON, message("x", client.Header{Key: "\xff"}),
			jsonHead + `"headers":[{"key_base64":"/w==","value":""}],"payload":"x"}`,
		},
	} {
		var out strings.Builder
		w := bufio.NewWriter(&out)
		if err := messagePrinter(c.format)(w, c.in); err != nil {
			t.Fatal(err)
		}
		w.Flush()
		if got := out.String(); got != c.want+"\n" {
			t.Errorf("%s: got  %s\nwant %s", c.format, got, c.want)
		}
	}
}
