package web

import (
	"net/url"
	"testing"
)

func TestTypedValues(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want("POST /v1/messages/a x", "201")
	const read = "GET /v1/messages?filter=a&until=tip&from="

	for _, start := range []string{
		"-1d12h", "2h", "001", url.QueryEscape("1 day, 0:00:00"), url.QueryEscape("2020-01-31 09:00:00+00"),
		"2020-01-31%2009:00:00+00:00", "2020-01-31T09:00+01:00",
	} {
		s.want(read+start, `200..."payload":"x"`)
	}
	s.want(read+"2020-01-31T09:00", "400...time zone is missing")
	s.want("GET /v1/messages/a?at=2020-01-31", "400...time zone is missing")
	s.want(read+"+2h", "400...INVALID")

	s.want("POST /v1/retention?filter=a&age=1d12h&bytes=1.5GiB&keep_last=010", "200")
	s.want("GET /v1/retention", `200..."keep_last":10..."max_age_seconds":129600,"max_bytes":1610612736`)
	s.want("POST /v1/quotas?subtree=a/**&stored_bytes=1KiB", "200")
	s.want("GET /v1/quotas", `200..."stored_bytes":1024`)
	s.want("POST /v1/quotas?subtree=a/**&topics=1KiB", "400...want a number")
	s.want("POST /v1/settings?payload_limit=1,5MiB", "400...want a number of bytes")

	s.want("GET /v1/parse?count=1,000&size=2kB&duration=5+min", `200...{"count":1000,"size":2000,"duration_seconds":300}`)
	s.want("GET /v1/parse?time=2026-07-01+11:00&zone=Europe/Berlin", `200..."time":"2026-07-01T09:00:00Z"}`)
	s.want("GET /v1/parse?time=2026-07-01&zone=Atlantis", "400...want a time zone")
}
