package web

import (
	"strings"
	"testing"

	"chorale/internal/message"
)

func TestListsOfBatch(t *testing.T) {
	s := newSite(t, newNode(t), false)
	const post = "POST /v1/messages "

	// All lists share a decoder, so nothing of one may reach the next.
	s.want(post+`{"topic":"a","headers":[{"key":"k","value":"v"} , {"key":"l"}],"unchanged":["b","c"],"since":0}`+
		`{"topic":"a","headers":[ ],"unchanged":null}{"topic":"a","headers":[{"key":"m"}]}`, "201")
	s.want("GET /v1/load/a",
		`200...[{"key":"k","value":"v"},{"key":"l","value":""}]..."a","payload"...[{"key":"m","value":""}]`)

	// Quotes and colons in a text are no fields.
	long := strings.Repeat("x", 2*maxNameBytes)
	s.want(post+`{"payload":"`+long+`\":\\\":\\","topic":"a"}`, "201")

	for fields, want := range map[string]string{
		`"headers":[{}]`:                "without empty keys",
		`"headers":{}`:                  "want a list",
		`"headers":[{"key":"k","x":1}]`: "want a list",
		`"unchanged":[1]`:               "want a list",
		`"` + long + `":1`:              "whose name has",
		`"unchanged":["a"` + strings.Repeat(`,"a"`, message.MaxBatchFilters) + "]": "more than 1024 filters",
	} {
		s.want(post+`{"topic":"a",`+fields+"}", "400..."+want)
	}
}
