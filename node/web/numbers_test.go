package web

import (
	"cmp"
	"strings"
	"testing"
)

// TestNextNumber follows only the header, as a client does. If it were wrong after any request, the next message would
// be refused with NUMBER_GAP or NUMBER_REUSED.
func TestNextNumber(t *testing.T) {
	s := newSite(t, newNode(t), false)
	number := "1"
	publish := func(request, want string) {
		t.Helper()
		r := s.open("POST /v1/messages"+request, producerHeader+": p", numberHeader+": "+number)
		s.finish(r, want)
		number = cmp.Or(r.Header.Get(nextNumberHeader), number)
	}

	for _, c := range []struct{ request, want string }{
		{"/a stored", "201"},
		{"/a?expect=0 conflict", "412"},
		{"/a?unchanged=a&since=0 changed", "412"},
		{"/a//b invalid", "400"},
		{"/a " + strings.Repeat("x", 2<<20), "413"},
		{` {"topic":"a"} {"topic":"b"}`, "201"},
		{` {"topic":"a"} {"topic":"a","expect":0} {"topic":"b"}`, "207"},
		{` {"topic":"a"} {"topic":""}`, "400"},
		{`?atomic=true {"topic":"a"} {"topic":"b"}`, "201"},
		{`?atomic=true {"topic":"a"} {"topic":"b","expect":0}`, "412"},
	} {
		publish(c.request, c.want)
		publish("/a next", "201")
	}

	number = "1" // a retry gets the same header as the first attempt
	publish("/a stored", "200...Chorale-Next-Number:[2]")
}
