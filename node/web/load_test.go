package web

import "testing"

func TestLoad(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want("GET /v1/load/a/1", `200..."messages":[],"version":0,"more":false`)
	s.want(`POST /v1/messages {"topic":"a/1","payload":"x"}{"topic":"b"}{"topic":"a/1","payload_base64":"/w=="}`, "201")

	s.want("GET /v1/load/a/1", `200..."topic":"a/1"..."payload":"x"..."payload_base64":"/w=="..."version":3`)
	s.want("GET /v1/load/a/1?after=1&allow_gaps=true&stale=true", `200..."messages":[{"seq":3`)
	s.want("GET /v1/load/a/1?after=2", "404...no version 2")
	s.want("GET /v1/load/a/1?after=x", "400")
	s.want("GET /v1/load/a/*", "400")
}
