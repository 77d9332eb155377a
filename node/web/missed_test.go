package web

import (
	"bufio"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"chorale/internal/must"
)

// TestPlusInQuery tries each parameter of each route.
func TestPlusInQuery(t *testing.T) {
	s := newSite(t, newNode(t), false)
	for _, r := range routes {
		path, _, named := strings.Cut(r.path, "{")
		if named {
			path += "a"
		}
		for _, key := range r.operation().parameters {
			if !slices.Contains(withSpaces, key) {
				s.want(fmt.Sprint(r.method, " ", path, "?", key, "=sms/+49"), "400...%2B")
			}
		}
	}
	s.want("POST /v1/messages/sms/+49 plus", "201")
	s.want("POST /v1/messages/sms/%2049 space", "201")
	for filter, payload := range map[string]string{
		"sms/%2B49": "plus", url.QueryEscape("sms/+49"): "plus", "sms/%2049": "space", url.QueryEscape("sms/ 49"): "space",
	} {
		s.want("GET /v1/messages?until=tip&filter="+filter, `200..."payload":"`+payload+`"`)
	}
	s.want("GET /v1/messages?until=tip&filter=sms/*&from=2000-01-01T00:00:00+01:00", `200..."plus"`)
}

// TestParametersInBody checks that no route ignores what curl -d sends.
func TestParametersInBody(t *testing.T) {
	s := newSite(t, newNode(t), false)
	for _, r := range routes {
		path, _, named := strings.Cut(r.path, "{")
		if named {
			path += "a"
		}
		if !r.readsBody() {
			s.want(fmt.Sprint(r.method, " ", path, " erase=true"), "400...no body")
		}
	}
	s.want("POST /v1/deletions?filter=a {}", "200")
}

func TestMissedTargets(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want(`POST /v1/messages {"topic":"+49"}{"topic":"a/1"}{"topic":"b/1"}`, "201")
	s.want(`POST /v1/messages {"topic":"u"}{"topic":"u/mail"}`, "201")
	s.want("POST /v1/deletions?filter=+49&erase=true", "404...nothing was erased...%2B")
	for _, c := range []struct{ request, warning string }{
		{"GET /v1/deletions/preview?filter=+49", "%2B"},
		{"POST /v1/deletions?filter=+49&erase=true&forgotten=true", "%2B"},
		{"POST /v1/deletions?filter=+49&erase=true&forgotten=true", "%2B"}, // the first one is no match
		{"POST /v1/deletions?filter=a", "/**"},
		{"POST /v1/deletions?filter=a/**&unless_deleted_since=3", ""},
		{"POST /v1/deletions?filter=a/**&unless_deleted_since=3", ""}, // as after a lost answer
		{"GET /v1/deletions/preview?filter=a/**&erase=true", ""},
		{"POST /v1/deletions?filter=a/**&erase=true", ""},
		{"POST /v1/deletions?filter=a/**&erase=true", ""},
		{"POST /v1/deletions?filter=b/1&unless_deleted_since=1", "unless_deleted_since"},
		{"GET /v1/deletions/preview?filter=u", "u/**"},
		{"POST /v1/deletions?filter=u", "u/**"},
		{"POST /v1/deletions?filter=u&erase=true", "u/**"},
		{"POST /v1/deletions?filter=u/mail", ""},
		{"POST /v1/deletions?filter=u&erase=true", ""},

		{"GET /v1/retention/preview?filter=c/**&age=1h", "no topic matches"},
		{"POST /v1/retention?filter=c/**&age=1h", "no topic matches"},
		{"POST /v1/retention?filter=b/**&age=1h", ""},
		{"DELETE /v1/retention?filter=b", "no policy"},
		{"DELETE /v1/retention?filter=c/**", ""},

		{"POST /v1/quotas?subtree=c/**&topics=1", "no topic matches"},
		{"POST /v1/quotas?subtree=b/**&topics=1", ""},
		{"DELETE /v1/quotas?subtree=d/**", "no such quota"},
		{"DELETE /v1/quotas?subtree=c/**", ""},

		{"DELETE /v1/retention?filter=**", "no policy"},
		{"DELETE /v1/groups/none", "no group"},
	} {
		_, warning, warned := strings.Cut(s.want(c.request, "200"), `"warning":`)
		if warned != (c.warning != "") || !strings.Contains(warning, c.warning) {
			t.Errorf("%s: got the warning %q, want %q", c.request, warning, c.warning)
		}
	}
}

func TestWrongTypesInBatch(t *testing.T) {
	s := newSite(t, newNode(t), false)
	for body, advice := range map[string]string{
		`[{"topic":"a"}]`:                       "JSON array: want one object per message",
		`{"topic":"a","payload":{"k":1}}`:       "payload is a JSON object: want a string",
		`{"topic":1}`:                           "topic has a JSON number: want a string",
		`{"topic":"a","payload_base64":["eA"]}`: "payload_base64",
		`{"topic":"a","expect":-1}`:             "want a seq",
	} {
		if answer := s.want("POST /v1/messages "+body, "400..."+advice); strings.Contains(answer, "Go ") {
			t.Errorf("%s: the error names Go's types: %s", body, answer)
		}
	}
}

// TestHalfClose sends requests as nc -N does.
func TestHalfClose(t *testing.T) {
	s := newSite(t, newNode(t), false)
	for range 5 {
		for _, request := range []string{
			"POST /v1/messages/a", "GET /v1/messages/a", "GET /v1/topics", "GET /v1/messages?filter=a&until=tip",
			"GET /v1/messages?filter=a&until=1", "GET /v1/messages?filter=a&diff=1",
			"GET /v1/messages?filter=a&backward=true",
		} {
			conn, err := net.Dial("tcp", s.Listener.Addr().String())
			must.OK(t, err)
			defer conn.Close()
			_, err = fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: localhost\r\n\r\n", request)
			must.OK(t, err)
			must.OK(t, conn.(*net.TCPConn).CloseWrite())
			method, target, _ := strings.Cut(request, " ")
			q, err := http.NewRequest(method, target, nil)
			must.OK(t, err)
			r, err := http.ReadResponse(bufio.NewReader(conn), q)
			must.OK(t, err)
			if body := s.finish(r, "20"); strings.Contains(body, "CANCELED") {
				t.Errorf("%s: %s", request, body)
			}
		}
	}
}
