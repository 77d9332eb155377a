package browsertest

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"

	"github.com/go-rod/rod/lib/input"
	"github.com/go-rod/rod/lib/proto"
	protobuf "google.golang.org/protobuf/proto"
)

// TestDevelopers does the tasks of a developer and of a tenant's administrator, on a small stream. Its steps don't
// depend on each other.
func TestDevelopers(t *testing.T) {
	c := startEmptyCluster(t)
	v := visit{startBrowser(t, "https://"+c.Nodes[0].HTTP+"/"), c, c.token(t, "ops", admin.Rights{Admin: []string{"**"}})}
	v.briefAudits = true
	must.OK(t, proto.EmulationSetTimezoneOverride{TimezoneID: "Asia/Tokyo"}.Call(v))
	v.open("messages")
	v.signIn(v.operator)
	v.see("#caller", "ops")

	v.step(t, "publish", v.publishForm)
	v.step(t, "zone", v.zone)
	v.step(t, "export", v.export)
	v.step(t, "search", v.search)
	v.step(t, "map", v.topicMap)
	v.step(t, "past", v.past)
	v.step(t, "tokens", v.tokens)
	v.step(t, "quotas", v.quotas)
	v.step(t, "settings", v.settings)
	v.step(t, "deletion", v.deletion)
}

// set replaces the text of the field with an ID.
func (b *browser) set(id, text string) { b.MustElement("#" + id).MustSelectAllText().MustInput(text) }

// latest returns the last message of a topic, as the Go client sees it.
func (v visit) latest(t *testing.T, topic string) client.Delivery {
	t.Helper()
	d, err := v.client.Get(t.Context(), topic, client.GetOptions{})
	must.OK(t, err)
	return d
}

func (v visit) publishForm(t *testing.T) {
	const payload = "{\"id\": 12345678901234567890,\n\"note\": \"ü\"}"
	name := "form/" + markup + "/.."
	send := func(format, payload, outcome string) {
		t.Helper()
		v.control("Format").MustSelect(format)
		v.set("payload", payload)
		v.MustElement("#topic").MustType(input.Enter)
		v.see("details [role=status]", outcome)
	}
	v.open("messages", "filter", "form/**")
	v.click("Publish a message")
	v.set("topic", name)
	v.set("headers", "type=a=b\n\n"+markup)
	send("JSON", "{", "isn't JSON")
	v.set("headers", "no value")
	send("JSON", payload, "“no value” isn't a header")
	v.set("headers", "type=a=b\n\nby="+markup)
	send("JSON", payload, "Published as #")
	headers := []client.Header{{Key: "type", Value: []byte("a=b")}, {Key: "by", Value: []byte(markup)}}
	if d := v.latest(t, name); string(d.Payload) != payload || !reflect.DeepEqual(d.Headers, headers) || d.Prev != 0 {
		t.Errorf("published %+v", d)
	}
	v.seeMarkup(".messages")
	v.see(".titles", "Seq Time (Asia/Tokyo) Topic Payload")
	v.audit("publish")
	send("Base64", "!", "isn't Base64")
	send("Base64", "/wA=", "Published as #")
	if d := v.latest(t, name); string(d.Payload) != "\xff\x00" {
		t.Errorf("published %q", d.Payload)
	}
}

func (v visit) zone(t *testing.T) {
	v.publish(t, "zone", "x")
	at := v.latest(t, "zone").Time.UTC()
	v.open("messages", "filter", "zone", "from", "first")
	v.see(".messages", at.Add(9*time.Hour).Format(time.DateTime))
	v.control("Time zone").MustSelect("UTC")
	v.open("messages", "filter", "zone", "from", "2001-02-03T04:05:06Z") // the choice survives a reload
	v.see(".listing", "Time (UTC)..."+at.Format(time.DateTime))
	for _, zone := range []string{"UTC", "Local"} { // the form reads a time in the zone in which it shows it
		v.open("messages", "filter", "zone", "from", "2001-02-03T04:05:06Z")
		v.control("Time zone").MustSelect(zone)
		v.click("Show")
		v.until("the same start in "+zone, func() bool {
			return strings.HasSuffix(v.MustInfo().URL, "from=2001-02-03T04%3A05%3A06Z")
		})
	}
}

func (v visit) export(t *testing.T) {
	top := "--export/" + markup + "$(exit 1)"
	v.publish(t, top+"/a", "two\nlines \u2028", client.Header{Key: "\xff", Value: []byte("\xfe")})
	v.publish(t, "--export/other", "not wanted")
	v.publish(t, top+"/b", "\xff\x00")
	v.publish(t, top+"/b", "")
	v.open("messages", "filter", top+"/**")
	v.ask("Export", "one JSON object per line")
	v.seeMarkup("dialog")
	v.audit("export")
	v.click("Cancel")
	v.checkExport(t, 3)

	v.open("messages", "filter", "--export/nothing")
	v.click("Export")
	v.click("Download")
	v.see("dialog .warn", "there is no file")
}

// checkExport compares the download of the current page with the output of the command that the dialog shows.
func (v visit) checkExport(t *testing.T, messages int) {
	v.ask("Export", "one JSON object per line")
	script := strings.Replace(v.text("dialog pre"), "chorale", `"$0"`, 1) + "; cat messages.jsonl"
	command := exec.Command("sh", "-ec", script, *binary)
	command.Dir, command.Stderr = t.TempDir(), t.Output()
	command.Env = append(os.Environ(),
		"CHORALE_TOKEN="+v.operator, "CHORALE_ADDR="+v.Nodes[0].API, "CHORALE_TLS_CA="+string(v.Certs)+"/ca.crt")
	want, err := command.Output()
	must.OK(t, err)

	downloaded := v.Browser().MustWaitDownload()
	v.click("Download")
	v.see("dialog", fmt.Sprintf("messages.jsonl has %d messages", messages))
	if got := downloaded(); !reflect.DeepEqual(parseLines(t, got), parseLines(t, want)) {
		t.Errorf("the download has\n%sand the command writes\n%s", got, want)
	}
	v.click("Close")
}

func parseLines(t *testing.T, lines []byte) (objects []map[string]any) {
	for line := range bytes.Lines(lines) {
		var object map[string]any
		must.OK(t, json.Unmarshal(line, &object))
		objects = append(objects, object)
	}
	return objects
}

// topicMap finds a deep subtree with one click, and a small entry among thousands with two.
func (v visit) topicMap(t *testing.T) {
	for i := range 3000 {
		v.send(t, fmt.Sprintf("map/users/u%04d", i), "x")
		service, level := []string{"api", markup}[i%2], []string{"info", "warn", "debug"}[i%3]
		v.send(t, fmt.Sprintf("map/logs/%s/%s/%d", service, level, i), "x")
	}
	must.OK(t, v.publisher.Flush(t.Context()))
	inMap := func(title string) {
		t.Helper()
		v.see(".treemap", "u0000")
		v.MustElement(fmt.Sprintf(".treemap a[title^=%q]", title)).MustClick()
	}
	v.open("topics", "prefix", "map")
	v.seeMarkup(".treemap")
	v.audit("map")
	inMap("map/logs/api/warn")
	v.see("main", "All topics map logs api warn...Topics 500 ")
	v.open("topics", "prefix", "map", "order", "name")
	inMap("u0000 to ")
	v.see("main", "only the entries from u0000 to u0...This level...u0000")
	if v.has(".tiles", "Topics 3,000") {
		t.Error("the range has all entries")
	}
	v.click("Show all")
	v.see(".tiles", "Topics 3,000")
}

func (v visit) tokens(t *testing.T) {
	accepted := func(secret string) bool {
		return v.MustEval(`async (secret) => (await fetch("v1/tokens", {headers: {Authorization: "Bearer " + secret}})).ok`,
			secret).Bool()
	}
	v.open("operate")
	v.click("Tokens")
	v.fill("Name", "tenant")
	v.ask("Create", "The token has no rights")
	v.click("Cancel")
	v.set("ttl", "2d")
	v.set("admin", "tenant/**")
	v.set("subscribe", "prices/**\n"+markup)
	v.ask("Create", "It may subscribe to prices/**...administer tenant/**...expires after 2 d...your token, ops")
	v.click("Create token")
	v.see("dialog", "Save the secret now")
	first := v.text(".secret")
	v.click("Close")
	v.seeMarkup("tbody")
	v.see("tbody", "tenant Subscribe ...prices/** Administer tenant/** ops 2")
	v.MustEval(`async (secret) =>
		(await fetch("v1/tokens/app?publish=tenant/a", {method: "POST", headers: {Authorization: "Bearer " + secret}})).ok`,
		first)
	v.audit("tokens")

	v.set("renewed", "tenant")
	v.set("lifetime", "3d")
	v.ask("Renew", "The old one stops working after 1 h...expires after 3 d")
	v.click("Renew token")
	v.see("dialog", "Save the secret now")
	if renewed := v.text(".secret"); !accepted(first) || !accepted(renewed) {
		t.Errorf("after the renewal, the old secret works: %t, and the new one: %t", accepted(first), accepted(renewed))
	}
	v.click("Close")
	v.see("tbody", "tenant (old secret until")

	v.ask("Rotate: tenant", "The old one stops working at once")
	v.fill("Type tenant", "tenant")
	v.click("Rotate")
	v.see("dialog", "Save the secret now")
	second := v.text(".secret")
	if accepted(first) || !accepted(second) {
		t.Errorf("after the rotation, the old secret works: %t, and the new one: %t", accepted(first), accepted(second))
	}
	v.click("Close")
	v.ask("Revoke: tenant", "This also revokes 1 descendant: app")
	v.fill("Type tenant", "tenant")
	v.click("Revoke")
	v.see("dialog", "was revoked")
	if accepted(second) {
		t.Error("the revoked token works")
	}
}

func (v visit) quotas(t *testing.T) {
	subtree := markup + "/**"
	check := func(want ...*api.Quota) {
		t.Helper()
		got, err := admin.New(v.client).Quotas(t.Context())
		must.OK(t, err)
		if !slices.EqualFunc(got.Quotas, want, func(a, b *api.Quota) bool { return protobuf.Equal(a, b) }) {
			t.Errorf("the quotas are %+v, want %+v", got, want)
		}
	}
	confirm := func(label string) {
		t.Helper()
		v.click(label)
		v.click("Close")
	}
	v.open("operate", "part", "quotas")
	v.control("For").MustSelect("A subtree")
	v.set("owner", subtree)
	v.set("stored_bytes", "lots")
	v.ask("Preview", `Stored bytes "lots": want`)
	v.click("Cancel")
	v.set("stored_bytes", "1234567")
	v.set("topics", "1,000")
	v.ask("Preview", "Topics: from no limit to 1,000. Stored bytes: from no limit to 1,234,567 B")
	confirm("Set quota")
	v.seeMarkup("tbody")
	v.audit("quotas")

	v.open("operate", "part", "quotas")
	v.click("Edit the quota")
	v.set("topics", "0")
	v.ask("Preview", "Topics: from 1,000 to no limit. A client") // the stored bytes aren't rounded
	confirm("Set quota")
	check(&api.Quota{Subtree: subtree, StoredBytes: 1234567})
	v.ask("Remove the quota", "Stored bytes: from 1,234,567 B to no limit")
	confirm("Remove quota")
	check()
}

func (v visit) settings(t *testing.T) {
	want, err := admin.New(v.client).Settings(t.Context())
	must.OK(t, err)
	v.open("operate", "part", "settings")
	v.fill("Payload limit", "2MiB")
	v.fill("Erase interval", "36h")
	v.fill("Record publisher", "on")
	v.ask("Preview",
		"Payload limit: from 1 MiB to 2 MiB...Erase interval: from 7 d to 1 d 12 h...Record publisher: from off to on")
	v.click("Change settings")
	v.click("Close")
	v.see("tbody", "Payload limit 2 MiB")
	v.audit("settings")
	want.PayloadLimit, want.EraseInterval, want.RecordPublisher = 2<<20, api.Duration(36*time.Hour), true
	v.until("the new settings", func() bool {
		got, err := admin.New(v.client).Settings(t.Context())
		return err == nil && protobuf.Equal(got, want)
	})
}
