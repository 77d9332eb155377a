package web

import (
	"net/url"
	"regexp"
	"strings"
	"testing"

	"chorale/internal/must"
)

func TestMoments(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want(`POST /v1/messages {"topic":"a/1"}{"topic":"a/2"}{"topic":"b"}`, "201")
	s.want(`POST /v1/messages {"topic":"a/1"}{"topic":"a/3"}`, "201")
	const get = "GET /v1/messages?filter=a/**&"
	microseconds := regexp.MustCompile(`"time":"([^"]{19}(\.\d{1,6})?)`)
	first := microseconds.FindStringSubmatch(s.want("GET /v1/messages/b", "200"))[1] + "Z"
	seqs := regexp.MustCompile(`"message","seq":(\d+)`)
	for query, want := range map[string]string{
		"until=0":                       "",
		"until=-1h":                     "",
		"until=4":                       "1 2 4",
		"until=4&extend=true":           "1 2 4",
		"until=" + first:                "1 2", // without the nanoseconds
		"from=latest&until=3":           "1 2",
		"from=latest&until=4":           "2 4",
		"diff=3":                        "4 5",
		"diff=1&until=3":                "2",
		"diff=" + first:                 "4 5",
		"backward=true":                 "5 4 2 1",
		"backward=true&until=tip":       "5 4 2 1",
		"backward=true&limit=2":         "5 4",
		"backward=true&last=2&until=4":  "4 2",
		"backward=true&from=2&until=4":  "4 2",
		"backward=true&from=-1h":        "5 4 2 1",
		"backward=true&after=4&until=4": "",
		"from=5&until=4":                "",
		"from=-61m&until=-61m":          "",
	} {
		var got []string
		for _, m := range seqs.FindAllStringSubmatch(s.want(get+query, `200..."opened"..."end"`), -1) {
			got = append(got, m[1])
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got the seqs %v, want %s", query, got, want)
		}
	}
	s.want("GET /v1/messages/a/1?at=3", `200..."seq":1`)
	s.want("GET /v1/messages/a/3?at=3", "404...NO_MESSAGE")
	for _, request := range []string{
		"GET /v1/messages/a/1?at=6", get + "from=latest&until=6", get + "backward=1&until=6",
	} {
		s.want(request, "416...seq 6 is beyond the end")
	}
	for _, query := range []string{
		"until=2200-01-01T00:00:00Z", "from=first&diff=1", "diff=3&until=2", "diff=x", "until=-1h&extend=1",
		"backward=1&from=latest", "backward=1&wait=1s", "backward=1&report_live=1", "backward=1&until=3&extend=1",
	} {
		s.want(get+query, "400...INVALID")
	}

	for _, query := range []string{
		"from=4&until=2", "after=3&until=2&extend=1", "backward=1&after=4&until=2", "from=-1s&until=-2h",
		"backward=1&from=tip&until=-2h", "diff=-1h&until=-2h", "from=-1h&until=-2h&where=true",
		"backward=1&from=tip", "backward=1&from=tip&until=2",
	} {
		s.want(get+query, "400...swap them")
	}
	s.want(get+"from=2020-01-02T00:00:00%2B01:00&until=2020-01-02T00:00:00%2B01:00", "400...A date means 00:00")
	s.want(get+"until=20270102", "416...not a Unix time or a date")

	// A read that resumes beyond its end is complete.
	last := lastID(s.want(get+"from=5&limit=1", `200..."seq":5`, sse))
	s.want(get+"until=2&position="+url.QueryEscape(last), `200..."opened"..."end"`)
	for _, id := range []string{last, "5"} {
		s.want(get+"from=1&until=2", `200..."opened"..."end"`, sse, "Last-Event-ID: "+id)
	}

	// An EventSource continues where it was, with the same moments.
	s.want(get+"backward=true&limit=2", "200...message\nid: 4\n...message\nid: 3\n", sse)
	s.want(get+"backward=true&limit=1", `200..."message","seq":2`, sse, "Last-Event-ID: 3")
	id := lastID(s.want(get+"diff=3&limit=1", `200..."seq":4`, sse))
	s.want("POST /v1/messages/a/3", "201")
	body := s.want(get+"diff=3", `200..."seq":5..."appeared":true..."end"`, sse, "Last-Event-ID: "+id)
	if strings.Contains(body, `"message","seq":6`) {
		t.Errorf("the resumed diff has a later end: %s", body)
	}
	s.want(get+"diff=3&until=5&position="+url.QueryEscape(id), `200..."appeared":true`)

	s.want("POST /v1/retention?filter=a/1&age=1ns", "200")
	must.Eventually(t, "a/1 expires",
		func() bool { return strings.Contains(s.want("GET /v1/messages/a/1", ""), "NO_MESSAGE") })
	s.want("GET /v1/messages/a/1?at=3", "416...EXPIRED...no longer kept")
	s.want("GET /v1/messages?filter=a/1&until=3", "416...EXPIRED...choose a later moment")
	s.want(get+"from=latest&until=3", `200..."code":"EXPIRED"..."topic":"a/1"`)
	s.want(get+"from=latest&until=3&allow_gaps=true", `200..."expired"..."a/1"..."message","seq":2`)
	s.want(get+"backward=true&from=1", `200..."seq":5..."code":"EXPIRED"..."topic":"a/1"`)
	s.want(get+"backward=true", `200..."seq":5..."seq":2..."end"`)
}
