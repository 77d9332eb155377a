package web

import (
	"bufio"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"chorale/internal/must"
)

// joined is an open response of /v1/join.
type joined struct {
	t *testing.T
	*http.Response
	lines *bufio.Scanner
}

type memberEvent struct {
	Event, Position, Payload, Topic, Code string
	MemberID                              string `json:"member_id"`
	Slot, Slots, Lease, Seq               uint64
}

func (s site) join(target string, headers ...string) joined {
	r := s.open("POST /v1/join/"+target, headers...)
	s.t.Cleanup(func() { r.Body.Close() })
	return joined{s.t, r, bufio.NewScanner(r.Body)}
}

// next returns the next event, which must have this name. It skips those that can come at any time.
func (j joined) next(name string) memberEvent {
	j.t.Helper()
	for j.lines.Scan() {
		conform(j.t, j.Request, j.Response, j.lines.Text())
		var e memberEvent
		if json.Unmarshal([]byte(strings.TrimPrefix(j.lines.Text(), "data: ")), &e) != nil {
			continue
		}
		if e.Event == name {
			return e
		}
		if e.Event != "alive" && e.Event != "progress" && e.Event != "renew" {
			j.t.Fatalf("want the event %s, got %s", name, j.lines.Text())
		}
	}
	j.t.Fatalf("the response has ended before the event %s: %v", name, j.lines.Err())
	return memberEvent{}
}

// commit returns the request that commits the position of an event.
func (e memberEvent) commit(group string) string {
	position := url.QueryEscape(e.Position)
	return fmt.Sprintf("POST /v1/commit/%s?slot=%d&lease=%d&position=%s", group, e.Slot, e.Lease, position)
}

func TestManageGroups(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want(`POST /v1/messages {"topic":"in/a"}{"topic":"in/b"}{"topic":"in/a"}`, "201")
	s.want("GET /v1/groups", `200...{"groups":[]}`)
	s.want("GET /v1/groups/a/g", "404...NO_GROUP")
	s.want("POST /v1/groups/a/g?filter=in/**&slots=2&key_levels=2&from=tip",
		`200..."key_levels":2..."name":"a/g"..."moved":"20..."number":1..."seq":3`)
	s.want("POST /v1/groups/a/g?filter=in/**&slots=3", "409...GROUP_DIFFERS")
	for start, seq := range map[string]string{
		"from=first": "0", "from=2": "1", "after=2": "2", "last=1": "2", "from=-1h": "0", "from=tip": "3",
	} {
		s.want("POST /v1/seek/a%2Fg?"+start, `200..."seq":`+seq+",")
	}
	s.want("POST /v1/seek/a/g?filter=in/**&filter=more", `200..."more"..."name":"a/g"`)
	s.want("POST /v1/seek/a/g?from=latest", "200...latest=3")
	s.want("POST /v1/seek/a/g?after=9", "416...BEYOND_END")
	position := lastID(s.want("GET /v1/messages?filter=in/**&limit=1", "200", sse))
	s.want("POST /v1/groups/a/../h?filter=in/**&position="+url.QueryEscape(position), `200..."a/../h"..."seq":1,`)

	s.want("POST /v1/groups/b?filter=in/**", "200")
	s.want("GET /v1/groups/b?lag=true", `200..."loss":"none","messages":{"estimate":3,"high":3,"low":3},"oldest_seq":1`)
	s.want("GET /v1/groups?name=b&lag=true", `200..."oldest_seq":1`)
	s.want("GET /v1/groups?limit=2", `200..."a/../h"..."a/g"..."next":"a/g"`)
	s.want("GET /v1/groups?limit=1&after=a/g", `200..."name":"b"...}],"state":"stopped"}]}`)
	s.want("GET /v1/groups?name=a/g&name=b&limit=1", `200..."next":"a/g"`)
	s.want("DELETE /v1/groups/b", `200...{"deleted":true}`)
	s.want("DELETE /v1/groups/b", `200...{"deleted":false,"warning"`)

	for _, request := range []string{
		"GET /v1/groups/", "GET /v1/groups/%ff", "GET /v1/groups?name=%ff", "GET /v1/groups?limit=0",
		"POST /v1/groups/c", "POST /v1/groups/c?filter=a&slots=0", "POST /v1/groups/c?filter=a&slots=4294967297",
		"POST /v1/groups/c?filter=a&from=tip&after=1", `POST /v1/groups/c?filter=a {"slots":2}`,
		"POST /v1/seek/a/g", "POST /v1/seek/a/g?position=x", "POST /v1/seek/a/g?from=tip&slots=2",
		"POST /v1/join/a/g x", "POST /v1/join/a/g?timeout=5", "POST /v1/join/a/g?timeout=1h",
		"POST /v1/join/a/g?leases=0:1", "POST /v1/join/a/g?deliver=false&leases=0:1,0:2",
		"POST /v1/join/a/g?deliver=false&allow_gaps=true", "POST /v1/join/a/g?member_id=-",
		"POST /v1/commit/a/g?lease=1", `POST /v1/commit/a/g?slot=0&lease=1 {"topic":"out"}`,
		"POST /v1/commit/a/g?slot=0&lease=1 {",
		"GET /v1/messages?filter=a&slots=2", "GET /v1/messages?filter=a&slot=2&slots=2",
	} {
		s.want(request, `400..."code":"INVALID"`)
	}
}

func TestMember(t *testing.T) {
	for _, accept := range []string{"Accept: " + ndjsonType, sse} {
		s := newSite(t, newNode(t), accept == sse)
		s.want("POST /v1/messages/in x", "201")
		member := s.join("a/g?filter=in&member=one&timeout=10m", accept)
		member.next("joined")
		member.next("leased")
		m := member.next("message")
		s.want("GET /v1/groups/a/g", `200..."joined":"20..."name":"one"`)
		s.want(m.commit("a/g")+`&after=0 {"topic":"out","expect":7}`, `412...CONDITION_FAILED..."index":0,"last_seq":0`)
		s.want(m.commit("a/g")+`&after=0 {"topic":"out","unchanged":["**"],"since":0}`, `412...CHANGED..."last_seq":1`)
		commit := m.commit("a/g") + `&after=0 {"topic":"out","payload":"` + m.Payload + `"}`
		s.want(commit, `200...{"duplicate":false,"first_seq":2,"seq":1}`)
		s.want(commit, `200...{"duplicate":true,"first_seq":0,"seq":1}`)
		s.want("GET /v1/messages/out", `200..."seq":2,"prev":0..."payload":"x"`)

		s.want("POST /v1/messages/in y", "201")
		m = member.next("message")
		s.want(m.commit("a/g")+"&after=0", "409...POSITION_DIFFERS")
		s.want("POST /v1/seek/a/g?from=tip", "200")
		member.next("lost")
		s.want(m.commit("a/g"), "409...LEASE_LOST")
		if again := member.next("leased"); again.Lease <= m.Lease || again.Seq != m.Seq {
			t.Errorf("after %+v, the new lease is %+v", m, again)
		}
		s.want("DELETE /v1/groups/a/g", "200")
		if e := member.next("error"); e.Code != "NO_GROUP" {
			t.Errorf("the last event is %+v", e)
		}
	}
}

// TestMemberThatSubscribes joins with deliver=false, keeps its lease when it joins again, and releases a slot.
func TestMemberThatSubscribes(t *testing.T) {
	s := newSite(t, newNode(t), false)
	const topics = 20
	for i := range topics {
		s.want(fmt.Sprintf("POST /v1/messages/in/%d", i), "201")
	}
	first := s.join("g?filter=in/**&slots=2&deliver=false&timeout=10m")
	id := first.next("joined").MemberID
	var leases [2]memberEvent
	count := 0
	for range leases {
		c := first.next("leased")
		leases[c.Slot] = c
		count += strings.Count(s.want(fmt.Sprintf("GET /v1/messages?filter=in/**&until=tip&slot=%d&slots=%d&position=%s",
			c.Slot, c.Slots, url.QueryEscape(c.Position)), `200..."message"`), `"message"`)
	}
	if count != topics {
		t.Errorf("the slots have %d messages, want %d", count, topics)
	}
	again := s.join(fmt.Sprintf("g?deliver=false&timeout=10m&member_id=%s&leases=0:%d,1:%d",
		id, leases[0].Lease, leases[1].Lease))
	again.next("joined")
	other := s.join("g?timeout=10m")
	other.next("joined")
	release := again.next("release")
	s.want(leases[release.Slot].commit("g")+"&release=true", "200")
	other.next("leased")
	other.Body.Close() // a member leaves with its connection
	again.next("lost")
	again.next("leased")
}

func TestGapOfMember(t *testing.T) {
	s := newSite(t, newNode(t), false)
	s.want("POST /v1/groups/g?filter=in/**&after=0", "200")
	s.want("POST /v1/messages/in/a", "201")
	s.want("POST /v1/retention?filter=in/**&age=1ns", "200")
	must.Eventually(t, "in/a expires",
		func() bool { return strings.Contains(s.want("GET /v1/messages/in/a", ""), "NO_MESSAGE") })
	strict := s.join("h?filter=in/**&after=0&timeout=10m")
	strict.next("joined")
	strict.next("leased")
	must.Eventually(t, "the slot is blocked",
		func() bool { return strings.Contains(s.want("GET /v1/groups/h", ""), `"gap":true`) })
	s.want("GET /v1/skip/h", `200..."gap_through":1..."topic":"in/a"`)
	s.want("POST /v1/skip/h?seq=1&gap=true", `200..."duplicate":false`)
	s.want("POST /v1/skip/h?seq=1&gap=true", `200..."duplicate":true`)
	strict.next("lost")
	strict.next("leased")

	member := s.join("g?allow_gaps=true&timeout=10m")
	member.next("joined")
	lease := member.next("leased").Lease
	if e := member.next("expired"); e.Topic != "in/a" || e.Lease != lease {
		t.Errorf("the gap of lease %d is %+v", lease, e)
	}
	s.want(member.next("progress").commit("g"), `200..."seq":1}`)
}

// TestOtherSitesCantChangeGroups has no service, so no request may get as far as a call.
func TestOtherSitesCantChangeGroups(t *testing.T) {
	s := newSite(t, nil, false)
	for _, request := range []string{
		"POST /v1/groups/g", "DELETE /v1/groups/g", "POST /v1/seek/g", "POST /v1/join/g", "POST /v1/commit/g",
		"POST /v1/skip/g",
	} {
		s.want(request, "403...FOREIGN_ORIGIN", "Origin: https://evil.example")
		s.want(request, "403...FOREIGN_ORIGIN", "Sec-Fetch-Site: same-site")
	}
	for _, path := range []string{"join", "commit"} { // GET /v1/seek is only a preview
		s.want("GET /v1/"+path+"/g", "405") // any page can cause a GET
	}
}
