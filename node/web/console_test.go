package web

import (
	"encoding/json"
	"strings"
	"testing"

	"chorale/internal/must"
)

func TestConsole(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want("GET /v1/tree", `200..."entries":[]`)
	s.want("GET /v1/layout", `200..."stores":[],"tiers":[]..."readers":0`)
	s.want(`POST /v1/messages {"topic":"a/x"}{"topic":"a/y/z"}{"topic":"a/y/z"}{"topic":"b"}`, "201")
	s.want("GET /v1/session", `200..."certificate":false,"group":"","id":0,"name":""..."admin":["**"]`)
	s.want("GET /v1/cluster?seconds=60", `200..."leader_id":"solo"..."role":"voter"..."last_seq":4`)
	must.Eventually(t, "the node no longer reuses the rates of the empty tree", func() bool {
		return !strings.Contains(s.want("GET /v1/tree", "200"), `"fastest":[]`)
	})
	s.want("GET /v1/tenants", `200..."tenant":"host 127.0.0.1"`)
	s.want("GET /v1/tree?prefix=a",
		`200..."name":"a/y","subtree":true..."name":"a/x","subtree":false..."fastest"..."name":"a/y/z"..."topics":2`)
	s.want("GET /v1/tree?search=Z&order=name&limit=1", `200..."name":"a/y/z"..."entry_count":1`)

	s.want("GET /v1/tree?areas=100&first=a&last=a", `200..."map":[{..."name":"a/y/z"..."name":"a"..."topics":2}}]`)

	live := s.open("GET /v1/messages?filter=c&limit=1")
	s.want("GET /v1/subscriptions",
		`200..."address":"127..."client":"anonymous"..."filters":["c"]..."node_id":"solo"..."total":1`)
	s.want("GET /v1/subscriptions?search=%ff", `200..."total":0`)
	s.want("POST /v1/messages/c", "201")
	s.finish(live, "200")
	s.want("GET /v1/subscriptions", `200..."total":0`)

	s.want("GET /v1/members", `200..."node_id":"solo"`)
	s.want("POST /v1/members/solo?change=remove&dry_run=true", "409")
	s.want("POST /v1/members/other?change=drain", "404")
	s.want("POST /v1/members/other?change=lead", "404")
	s.want("POST /v1/members/solo?change=drain", "403...FOREIGN_ORIGIN", "Sec-Fetch-Site: same-site")

	s.want("GET /v1/deletions/preview?filter=none/**&impacts=true", `200..."examples":[]..."topics":0`)
	s.want("GET /v1/removals/preview?group=none", `200..."impacts":[]`)
	s.want("POST /v1/deletions?filter=none/**&unless_deleted_since=0", `200..."topics":0`)
	s.want("POST /v1/deletions?filter=none/**&unless_deleted_since=999999", "400...the stream ends at")
	s.want("POST /v1/deletions?filter=none/**&as_of=1", "400...unknown parameter")
	s.want("POST /v1/deletions", "400...exactly one filter")

	s.want("GET /v1/retention/preview?filter=a/**&bytes=1", `200..."messages":{"estimate":`)
	for _, policy := range []string{"**&age=30d", "a/**&age=1h", "b&bytes=1000", "a/**&age=2h", "c&age=1h"} {
		s.want("POST /v1/retention?filter="+policy, "200")
	}
	s.want("POST /v1/retention?filter=b&bytes=1000&keep_last=7", "400...even the last messages")
	s.want("POST /v1/retention?filter=b&bytes=1000&keep_last=7&age=30d", "200")
	s.want("DELETE /v1/retention?filter=c", "200")
	s.want("GET /v1/retention",
		`200..."filter":"**"..."filter":"a/**"..."max_age_seconds":7200...},`+
			`{..."filter":"b","keep_last":7..."max_bytes":1000...}]`)
	s.want("DELETE /v1/retention?filter=**", "200")
	for _, late := range []string{"**", "a/**", "c"} { // set or removed after version 1
		s.want("POST /v1/retention?version=1&age=30d&filter="+late, "409...POLICY_CHANGED")
	}
	s.want("DELETE /v1/retention?version=1&filter=unchanged", "200")
	s.want("POST /v1/retention?version=1&age=1ns&filter=unchanged", "409...POLICY_CHANGED")
	s.want("GET /v1/retention", `200..."policies":[{"deleted_before":0..."filter":"a/**"`)

	for _, request := range []string{
		"GET /v1/tree?order=size", "GET /v1/tree?prefix=a/**", "GET /v1/tree?limit=1001", "GET /v1/cluster?seconds=3601",
		"POST /v1/members/solo", "POST /v1/members/?change=lead", "POST /v1/members/solo?change=drain&dry_run=true",
		"POST /v1/retention?filter=a", "POST /v1/retention?filter=a&age=soon&bytes=1", "POST /v1/retention?filter=a/*&age=1h",
		"DELETE /v1/retention",
	} {
		s.want(request, "400...INVALID")
	}
}

// TestLayout checks the responses that describe files against openapi.json.
func TestLayout(t *testing.T) {
	s := newSite(t, newNode(t), false)
	for range 12 {
		s.want("POST /v1/messages/a/large "+strings.Repeat("x", 200<<10), "201")
	}
	must.Eventually(t, "the sample has a reader", func() bool {
		return strings.Contains(s.want("GET /v1/layout", "200"), `"readers":1`)
	})
	s.want("GET /v1/layout?seq=1", `200..."run":{"first_seq":1,..."place":"local"..."a/large"..."filter":"a/**"`)
	s.want("GET /v1/explain?filter=a/**", `200..."stores":[{..."last_topic":"a/large"`)
}

func TestQuotas(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want("POST /v1/quotas?subtree=a/**&stored_bytes=100&topics=5", "200")
	s.want("POST /v1/quotas?subtree=a/**&subscriptions=7&topics=0", "200")
	s.want("POST /v1/messages/a/x fits", "201")
	s.want("POST /v1/messages/a/x "+strings.Repeat("x", 100), "409...STORAGE_FULL")
	s.want("GET /v1/quotas", `200..."stored_bytes":100,..."subscriptions":7,"subtree":"a/**"..."topics":0`)
	s.want("DELETE /v1/quotas?subtree=a/**", "200")
	s.want("POST /v1/messages/a/x "+strings.Repeat("x", 100), "201")
	for _, request := range []string{"POST /v1/quotas?subtree=a/**", "POST /v1/quotas?topics=1", "DELETE /v1/quotas"} {
		s.want(request, "400...INVALID")
	}
}

func TestTokens(t *testing.T) {
	s := newSite(t, newNode(t), false)
	bearer := func(body string) string {
		var answer struct{ Secret string }
		must.OK(t, json.Unmarshal([]byte(body), &answer))
		return "Authorization: Bearer " + answer.Secret
	}
	tenant := bearer(s.want("POST /v1/tokens/tenant?admin=a/**&subscribe=b&subscribe=c&ttl=2d", "201"))
	app := bearer(s.want("POST /v1/tokens/app?publish=a/x", "201", tenant))
	s.want("POST /v1/tokens/greedy?publish=b", "403", tenant)
	s.want("POST /v1/tokens/device?publish=d&certificate=true", `201...{"secret":""}`)
	s.want("GET /v1/tokens",
		`200..."expire_time"..."name":"tenant"..."subscribe":["b","c"]..."name":"app","parent":"tenant"..."certificate":true`)

	rotated := bearer(s.want("POST /v1/rotate/app", "200", tenant))
	s.want("POST /v1/messages/a/x", "401", app)
	s.want("POST /v1/messages/a/x", "201", rotated)
	s.want("DELETE /v1/tokens/tenant", `200...{"revoked":["tenant","app"]}`)
	s.want("POST /v1/messages/a/x", "401", rotated)
	s.want("DELETE /v1/tokens/tenant", "404")
	s.want("POST /v1/rotate/%ff", "404")
	for _, query := range []string{"?admin=a", "x?admin=%ff", "x?admin=a&ttl=soon", "x?admin=a/**/b", "device?admin=a"} {
		s.want("POST /v1/tokens/"+query, "400...INVALID")
	}
}

func TestSettings(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want("POST /v1/settings?payload_limit=2048&topic_limit=1", `200..."payload_limit":2048..."topic_limit":1}`)
	s.want("POST /v1/settings?record_publisher=true", `200..."record_publisher":true`)
	s.want("POST /v1/settings?segment_size=131072",
		`200..."payload_limit":2048,"record_publisher":true,"segment_size":131072`)
	s.want("POST /v1/settings?record_publisher=false", `200..."record_publisher":false`)
	s.want("GET /v1/settings", `200..."payload_limit":2048`)
	s.want("POST /v1/messages/a "+strings.Repeat("x", 2049), "413")
	for _, query := range []string{"", "?topic_limit=0", "?segment_size=1", "?payload_limit=99999999999"} {
		s.want("POST /v1/settings"+query, "400...INVALID")
	}
}
