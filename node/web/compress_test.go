package web

import (
	"bufio"
	"compress/gzip"
	"io"
	"strings"
	"testing"

	"chorale/internal/must"
)

const gzipAccepted = "Accept-Encoding: gzip"

func TestCompress(t *testing.T) {
	node := newNode(t)
	for _, secure := range []bool{false, true} {
		s := newSite(t, node, secure)
		for _, accept := range []string{"Accept: " + ndjsonType, sse} {
			r := s.open("GET /v1/messages?filter=a&from=tip&limit=2&compress=true", gzipAccepted, accept)
			defer r.Body.Close()
			if got := r.Header.Get("Content-Encoding"); got != "gzip" {
				t.Fatalf("Content-Encoding is %q", got)
			}
			plain, err := gzip.NewReader(r.Body)
			must.OK(t, err)
			lines := bufio.NewReader(plain)
			for _, payload := range []string{"first", "second"} { // the first must arrive before the second exists
				s.want("POST /v1/messages/a "+payload, "201")
				for line := ""; !strings.Contains(line, payload); {
					line, err = lines.ReadString('\n')
					must.OK(t, err)
				}
			}
			if rest, err := io.ReadAll(lines); err != nil || !strings.Contains(string(rest), `"end"`) {
				t.Errorf("the stream ends with %q: %v", rest, err)
			}
		}
		s.want("GET /v1/messages?filter=a&until=tip", `200..."first"`, gzipAccepted)
		s.want("GET /v1/messages?filter=a&after=99&compress=true", `416...BEYOND_END`, gzipAccepted)
		s.want("GET /v1/messages?filter=a&compress=true", "400...lacks gzip", "Accept-Encoding: br")
	}
}

func TestAcceptsGzip(t *testing.T) {
	for header, want := range map[string]bool{
		"gzip": true, "br, GZip ; q=0.5": true, "*": true, "*;q=0, gzip": true,
		"": false, "identity": false, "gzip;q=0": false, "gzip; q=0.0, *": false, "notgzip": false,
	} {
		if got := acceptsGzip([]string{header}); got != want {
			t.Errorf("%q: got %v", header, got)
		}
	}
}
