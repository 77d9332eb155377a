package browsertest

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/jepsen/procs/procstest"

	"github.com/go-rod/rod/lib/proto"
)

// TestTruth tries the situations in which a page could say something false. Its steps share one small cluster.
func TestTruth(t *testing.T) {
	c := startNodes(t, procstest.Options{
		Secure: true, Nodes: 2, Flags: []string{"--tip-size", "4MiB", "--segment-size", "1MiB"},
	})
	v := visit{startBrowser(t, "https://"+c.Nodes[0].HTTP+"/"), c, c.token(t, "ops", admin.Rights{Admin: []string{"**"}})}
	v.briefAudits = true
	v.others = []string{"https://" + c.Nodes[1].HTTP + "/", strings.Replace(v.site, "127.0.0.1", "localhost", 1)}
	v.open("cluster")
	v.signIn(v.operator)
	v.see("#caller", "ops")

	v.step(t, "estimate", v.estimate)
	v.step(t, "totals", v.totalsAfterExpiry)
	v.step(t, "search", v.searchWhatIsShown)
	v.step(t, "long payloads and lists", v.longPayloadsAndLists)
	v.step(t, "overtaken deletion", v.overtakenDeletion)
	v.step(t, "overtaken skip", v.overtakenSkip)
	v.step(t, "lost letters", v.lostLetters)
	v.step(t, "expiry of a token", v.realExpiry)
	v.step(t, "reasons", v.nodesReasons)
	v.step(t, "ports", v.signInAtAnotherPort)
	v.step(t, "host names", v.signOutOfOneHost)
}

// picture saves what the tab shows, if the flag asks for that. It is much quicker than an audit.
func (b *browser) picture(name string) {
	if *screenshots != "" {
		b.MustScreenshot(fmt.Sprintf("%s/%s.png", *screenshots, name))
	}
}

// estimate starts inside a file whose topics have two messages each.
func (v visit) estimate(t *testing.T) {
	for i := range 599 {
		v.send(t, fmt.Sprint("small/", i%300), "x")
	}
	last := v.publish(t, "small/299", "x")
	for range 10 { // this pushes them out of memory
		v.publish(t, "filler", strings.Repeat("x", 512<<10))
	}

	v.open("recovery", "filter", "small/**", "from", fmt.Sprint(last-76))
	v.see(".tiles", "Messages ≈ 77 between")
	v.see(".sources", "≈ 77 of")
	v.picture("estimate")
}

func (v visit) totalsAfterExpiry(t *testing.T) {
	v.publish(t, "aging/old", "x")
	for range 3 {
		v.publish(t, "aging/new", "x")
	}
	for _, p := range []admin.RetentionPolicy{
		{Filter: "aging/old", MaxAge: time.Millisecond}, {Filter: "aging/new", KeepLast: 1},
	} {
		_, err := admin.New(v.client).SetRetention(t.Context(), p)
		must.OK(t, err)
	}

	v.until("totals without the expired topic", func() bool {
		v.open("topics", "prefix", "aging")
		v.see(".tiles", "Topics")
		return v.has(".tiles", "Topics 1 ...Messages published 3 ")
	})
	v.see("main", "counts with all that was published to it...drops out of these totals when its last message has expired")
}

func (v visit) searchWhatIsShown(t *testing.T) {
	const failed, paid = `{"status":"failed","city":"K\u00f6ln","tags":[1,2]}`, `{"status":"paid"}`
	header := func(key, value string) client.Header { return client.Header{Key: key, Value: []byte(value)} }
	v.publish(t, "shown/a", failed, header("tag", "a"), header("tag", "b"))
	v.publish(t, "shown/b", paid, header("type", "paid"), header("ce:id", "x=y"))
	v.publish(t, "shown/c", "\x1b[31mred\x00")

	v.open("messages", "filter", "shown/a")
	v.see("pre.payload", `"status": "failed"`)
	wholeView := v.text("pre.payload")

	const legible = `\u001b[31mred\u0000`
	for _, c := range []struct{ by, text, want string }{
		{"payload", `"status": "failed"`, failed},
		{"payload", "Köln", failed},
		{"payload", wholeView, failed},
		{"payload", legible, legible},
		{"header", "tag=a", failed},
		{"header", "type: paid", paid},
		{"header", "type = paid", paid},
		{"header", "ce:id: x=y", paid},
	} {
		page := url.Values{"filter": {"shown/**"}, "from": {"first"}, "by": {c.by}, "search": {c.text}}
		v.MustEval(`(hash) => new Promise((resolve) => {
			addEventListener("hashchange", () => resolve(), {once: true});
			location.hash = hash;
		})`, "messages?"+page.Encode()) // this is much quicker than loading the console again
		v.see("main", "That is all for now")
		v.seeColumn("preview", c.want)
	}
}

func (v visit) longPayloadsAndLists(t *testing.T) {
	v.open("messages", "filter", "filler")
	v.see("main", "512 KiB, of which the first 100,000 characters are shown")

	v.open("messages", "filter", "small/**", "from", "first")
	v.see("main", "100 messages so far")
	for clicks := 1; clicks <= 2; clicks++ { // the second click meets the button that has replaced the first
		v.control("Read more").MustHover()
		must.OK(t, v.Mouse.Click(proto.InputMouseButtonLeft, clicks))
		v.see("main", "200 messages so far")
	}
}

// overtakenDeletion confirms a deletion after its topics were deleted and written again.
func (v visit) overtakenDeletion(t *testing.T) {
	write := func() {
		for _, name := range []string{"again/a", "again/b", "again/c"} {
			v.publish(t, name, "x")
		}
	}
	write()
	v.open("operate", "part", "deletion", "filter", "again/**")
	v.ask("Preview", "This deletes 3 topics")

	v.call("POST", "deletions?filter=again/**", "")
	write()
	v.confirm("delete")
	v.see("dialog .notice.warn", "Nothing was deleted...still readable")
	v.latest(t, "again/a")
	v.picture("overtaken-deletion")
}

// call makes a request beside the console, and returns its answer. An empty token means the browser's session.
func (v visit) call(method, path, token string) map[string]any {
	v.t.Helper()
	var answer map[string]any
	must.OK(v.t, v.MustEval(`async (method, path, token) => {
		const response = await fetch("v1/" + path, {method, headers: token ? {Authorization: "Bearer " + token} : {}});
		return JSON.parse(await response.text() || "{}");
	}`, method, path, token).Unmarshal(&answer))
	if answer["code"] != nil {
		v.t.Fatalf("%s %s: %v", method, path, answer)
	}
	return answer
}

// realExpiry asks for a longer lifetime than the parent has.
func (v visit) realExpiry(t *testing.T) {
	team := v.call("POST", "tokens/team?admin=team/**&ttl=720h", "")["secret"].(string)
	v.call("POST", "tokens/older?publish=team/a&ttl=1h", team)
	v.switchTo(team, "team")
	defer v.switchTo(v.operator, "ops")

	v.open("operate", "part", "tokens")
	v.see("tbody", "older")
	parentEnd := v.text(`tbody tr:first-child [data-title=Expires]`)
	v.set("name", "app")
	v.set("publish", "team/a")
	v.set("ttl", "90d")
	v.ask("Create", "It expires at "+parentEnd+", together with its parent team")
	if v.has("dialog", "90 d") {
		t.Errorf("the dialog says: %s", v.text("dialog"))
	}
	v.picture("expiry")
	v.click("Create token")
	v.click("Close")
	v.see("tbody", "app Publish team/a team "+parentEnd)

	v.set("renewed", "older")
	v.set("lifetime", "90d")
	v.ask("Renew", "It expires at "+parentEnd)
}

// switchTo signs in with another token.
func (v visit) switchTo(secret, name string) {
	v.open("recovery")
	v.click("Sign out")
	v.see("h1", "Sign in")
	v.signIn(secret)
	v.see("#caller", name)
}

// nodesReasons checks that a refusal has the words of the node, and not a guess of the console.
func (v visit) nodesReasons(t *testing.T) {
	v.open("operate", "part", "deletion", "filter", "small")
	v.ask("Preview", `doesn't match the topics below it: to include them, write "small/**"`)

	seqs := v.stoppedGroup(t, "narrow/group", "narrow/in", 1)
	rights := admin.Rights{Publish: []string{"narrow/group"}, Subscribe: []string{"narrow/in"}}
	v.switchTo(v.token(t, "narrow", rights), "narrow")
	v.open("consumers", "group", "narrow/group")
	v.fill("Seq to skip", fmt.Sprint(seqs[0]))
	v.ask("Skip…", "can't become a dead letter Token narrow may not store dead letters below failed/narrow/in...--publish")
	v.picture("reason")

	_, err := admin.New(v.client).RevokeToken(t.Context(), "narrow")
	must.OK(t, err)
	v.see("h1", "Sign in")
	v.see("main [role=alert]", "was revoked")
	v.picture("ended")
	v.signIn("ä")
	v.see("main [role=alert]", "characters that no token has")
	v.signIn("  ")
	v.see("main [role=alert]", "only spaces")
	v.signIn(v.operator)
	v.see("#caller", "ops")
}
