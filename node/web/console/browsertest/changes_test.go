package browsertest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/jepsen/procs/procstest"

	"github.com/go-rod/rod/lib/input"
	"github.com/go-rod/rod/lib/proto"
)

// TestChanges checks that the console makes the change that it has previewed, once, and reports the outcome.
func TestChanges(t *testing.T) {
	c := startNodes(t, procstest.Options{Secure: true, Nodes: 1})
	v := visit{startBrowser(t, "https://"+c.Nodes[0].HTTP+"/"), c, c.token(t, "ops", admin.Rights{Admin: []string{"**"}})}
	v.briefAudits = true
	v.open("cluster")
	v.signIn(` "` + v.operator + `" `)
	v.see("#caller", "ops")

	v.step(t, "policy", v.editPolicy)
	v.step(t, "quota", v.editQuota)
	v.step(t, "own quota", v.ownQuota)
	v.step(t, "refusals", v.refusals)
	v.step(t, "warnings", v.warnings)
	v.step(t, "wording", v.wording)
	v.step(t, "deletion", v.previewedDeletion)
	v.step(t, "double click", v.doubleClick)
	v.step(t, "outcome", v.outcome)
	v.step(t, "sign out", v.signOut)
}

// confirm types the proof, and agrees.
func (v visit) confirm(proof string) {
	v.fill("Type "+proof, proof)
	v.press(input.Enter)
}

func (v visit) editPolicy(t *testing.T) {
	v.open("operate", "part", "retention")
	v.fill("Filter", " logs/** ")
	v.fill("Keep at most", "500")
	v.ask("Preview", "Keep at most “500” has no unit")
	v.click("Cancel")
	v.fill("Keep for", "250h")
	v.fill("Keep at most", "1.5GiB")
	v.fill("Keep per topic", "1,000")
	v.ask("Preview", "Set the retention of logs/** ")
	v.confirm("delete")
	v.click("Close")
	v.see("tbody", "logs/** 10 d 10 h 1,536 MiB 1,000")

	v.fill("Keep for", "11 d 10 h")
	v.ask("Preview", "Keep for: from 10 d 10 h to 11 d 10 h. Keep at most: stays at 1,536 MiB. Keep per topic: stays")
	v.confirm("delete")
	v.click("Close")
	v.see("tbody", "logs/** 11 d 10 h 1,536 MiB 1,000")

	// Another operator changes the policy after the preview.
	v.click("Edit the policy")
	v.fill("Keep per topic", "0")
	v.ask("Preview", "from 1,000 to no limit")
	theirs := admin.RetentionPolicy{Filter: "logs/**", MaxAge: time.Hour, KeepLast: 7}
	_, err := admin.New(v.client).SetRetention(t.Context(), theirs)
	must.OK(t, err)
	v.confirm("delete")
	v.see("dialog", "This has changed since the preview...from 7 to no limit. Keep for: stays at 1 h.")
	v.audit("changed")
	v.confirm("delete")
	v.click("Close")
	v.see("tbody", "logs/** 1 h no limit no limit")
}

func (v visit) editQuota(t *testing.T) {
	v.publish(t, "full/a", string(make([]byte, 5000)))
	v.publish(t, "full/b", "x")
	v.token(t, "filler", admin.Rights{Publish: []string{"full/**"}})
	v.open("operate", "part", "quotas")
	v.set("owner", "filler")
	v.set("stored_bytes", "1KiB")
	v.ask("Preview", "KiB are stored already")
	v.click("Cancel")
	v.control("For").MustSelect("A subtree")
	v.set("owner", "full/**")
	v.set("topics", "2")
	v.ask("Preview", "KiB are stored already...has 2 topics already")
	v.click("Set quota")
	v.click("Close")

	v.click("Edit the quota")
	_, err := admin.New(v.client).SetQuota(t.Context(), admin.Quota{Subtree: "full/**", Topics: 77})
	must.OK(t, err)
	v.set("stored_bytes", "1MiB")
	v.ask("Preview", "full/** Stored bytes: from 1 KiB to 1 MiB. A client")
	v.click("Set quota")
	v.click("Close")
	v.see("tbody", "77 ... of 1 MiB")
}

// seeRefusal opens a dialog, which must give a reason instead of offering the change.
func (v visit) seeRefusal(label, reason string) {
	v.browser.t.Helper()
	v.ask(label, reason)
	if !v.MustHas("dialog .notice.bad") || len(v.MustElements("dialog :enabled")) != 1 {
		v.browser.t.Errorf("%s: the dialog says %s", label, v.text("dialog"))
	}
	v.click("Cancel")
}

func (v visit) ownQuota(t *testing.T) {
	switchTo := func(secret string) {
		v.click("Sign out")
		v.see("h1", "Sign in")
		v.signIn(secret)
		v.see("h2", "Quotas")
	}
	secret := v.token(t, "team", admin.Rights{Admin: []string{"full/**"}})
	_, err := admin.New(v.client).SetQuota(t.Context(), admin.Quota{Token: "team", Subscriptions: 5})
	must.OK(t, err)

	v.open("operate", "part", "quotas")
	switchTo(secret)
	v.seeRefusal("Remove the quota of the token team", "can't change its own quota")
	v.seeRefusal("Remove the quota of full/**", "can set quotas only below full/**")
	switchTo(v.operator)
}

// refusals gives each form what the cluster would refuse or misunderstand. The preview must say so.
func (v visit) refusals(t *testing.T) {
	for _, c := range []struct {
		part, button, want string
		fields             map[string]string
	}{
		{"tokens", "Create", "several filters", map[string]string{"name": "a", "publish": "a/orders, b/orders"}},
		{"tokens", "Create", "several filters", map[string]string{"name": "a", "admin": "a/** b/**"}},
		{"tokens", "Create", `Valid for "soon"`, map[string]string{"name": "a", "admin": "a", "ttl": "soon"}},
		{"tokens", "Create", "ops", map[string]string{"name": "ops", "admin": "a"}},
		{"quotas", "Preview", "nobody", map[string]string{"owner": "nobody", "subscriptions": "5"}},
		{"settings", "Preview", "are allowed", map[string]string{"payload_limit": "1GiB"}},
		{"retention", "Preview", `Keep per topic "few"`, map[string]string{"filter": "a", "last": "few"}},
	} {
		v.open("operate", "part", c.part)
		for id, text := range c.fields {
			v.set(id, text)
		}
		v.seeRefusal(c.button, c.want)
	}

	v.open("operate")
	v.seeRefusal("Drain: n1", "n1 can't be drained now")
	v.seeRefusal("Demote: n1", "n1 is the last voter")
}

// warnings previews changes that the cluster accepts, but that may be mistakes. Harmless ones must get no warning.
func (v visit) warnings(t *testing.T) {
	v.open("operate")
	for _, c := range []struct{ part, subtree, id, value, want string }{
		{"Settings", "", "topic_limit", "2", "topics already Messages to new topics will be refused"},
		{"Settings", "", "topic_limit", "1000", ""},
		{"Settings", "", "payload_limit", "2", "Payloads of more than 2 B will be refused"},
		{"Settings", "", "payload_limit", "2MiB", ""},
		{"Quotas", "ful/**", "subscriptions", "5", "No topic matches ful/**"},
		{"Quotas", "full/**", "subscriptions", "5", ""},
	} {
		v.click(c.part)
		if c.subtree != "" {
			v.control("For").MustSelect("A subtree")
			v.set("owner", c.subtree)
		}
		v.set(c.id, c.value)
		v.ask("Preview", ": from ")
		if got := v.text("dialog .warn"); !strings.Contains(got, c.want) || (c.want == "" && got != "") {
			t.Errorf("%v: the warning is %q", c, got)
		}
		v.click("Cancel")
		v.click("Members") // empties the form
		v.see("h2", "Members")
	}
}

// wording shows errors that are hard to bring about.
func (v visit) wording(t *testing.T) {
	const (
		canceled = "rpc error: code = Canceled desc = grpc: the client connection is closing"
		late     = "rpc error: code = DeadlineExceeded desc = context deadline exceeded"
		dialing  = `rpc error: code = Unavailable desc = connection error: desc = "transport: Error while dialing: refused"`
	)
	v.open("cluster")
	v.until("the names of the nodes", func() bool {
		return v.MustEval(`async () => (await import("./console/format.js")).nodeNames.has("n1")`).Bool()
	})
	v.MustEval(`async () => void (await import("./console/format.js")).nodeNames.add("east")`)

	for _, c := range []struct{ message, want string }{
		{"n1 doesn't answer", "n1 doesn't answer"},
		{"east doesn't answer", "east doesn't answer"},
		{"shop/orders is deleted", "shop/orders is deleted"},
		{"no leader: " + canceled + "; other nodes: n2", "No leader: the connection was closed; other nodes: n2"},
		{"no leader: " + late, "No leader: no answer came in time"},
		{"no leader: " + dialing, "No leader: refused"},
		{"rpc error: code = Unavailable desc = this node is stopping", "This node is stopping"},
	} {
		got := v.MustEval(`async (message) => (await import("./console/dom.js")).failure({message}).textContent`, c.message)
		must.Equal(t, got.Str(), c.want)
	}
}

func (v visit) previewedDeletion(t *testing.T) {
	for i := range 25 {
		v.send(t, fmt.Sprintf("customers/420/%02d", i), "x")
	}
	must.OK(t, v.publisher.Flush(t.Context()))
	v.open("operate", "part", "deletion")
	v.click("Erase the bytes")
	v.fill("Filter", "costumers/420/**")
	v.ask("Preview", "because no topic matches...Even of forgotten topics")
	v.click("Cancel")
	v.fill("Filter", " customers/420/**")
	v.ask("Preview", "This deletes 25 topics...customers/420/00...customers/420/24")
	v.publish(t, "customers/420/new", "x")
	v.confirm("erase")
	v.see("dialog", "Nothing was done...This deletes 26 topics...customers/420/new")
	v.latest(t, "customers/420/00")
	v.confirm("erase")
	v.see("dialog", "Deleted 26 topics. This is erasure 1")
}

func (v visit) doubleClick(t *testing.T) {
	v.open("messages", "filter", "once")
	v.click("Publish a message")
	v.set("payload", "x")
	v.MustElement("details .primary").MustHover()
	for clicks := 1; clicks <= 2; clicks++ { // the publish ends between the clicks
		must.OK(t, v.Mouse.Click(proto.InputMouseButtonLeft, clicks))
		v.see("details [role=status]", "Published as")
	}
	v.set("payload", "y")
	v.MustElement("details .primary").MustClick()
	v.seeColumn("preview", "y", "x")
}

// outcome tries all ways out of a dialog while its change waits for the node.
func (v visit) outcome(t *testing.T) {
	v.open("operate")
	v.MustEval(`async () => (await fetch("v1/tokens/app?publish=app", {method: "POST"})).ok`)
	v.click("Tokens")
	v.ask("Rotate: app", "The old one stops working")
	thaw := freeze(t, v.Nodes[0])
	v.confirm("app")
	v.see("dialog", "can't be cancelled")
	v.press(input.Escape, input.Escape, input.Escape)
	v.MustEval(`() => history.back()`)
	v.see("h2", "Members")
	if v.has("dialog .buttons", "Cancel") {
		t.Error("the dialog offers to cancel")
	}
	thaw()
	v.see("dialog[open]", "Save the secret now")
	v.click("Close")
}

func (v visit) signOut(t *testing.T) {
	v.publish(t, "private", "a secret")
	v.open("messages", "filter", "private")
	other := v.newTab("messages?filter=private&from=first")
	other.see("main", "a secret")
	v.MustActivate()

	// The node dies while a change is under way. Then signing out fails.
	v.click("Publish a message")
	v.set("topic", "other")
	freeze(t, v.Nodes[0])
	v.press(input.Enter)
	must.OK(t, v.Nodes[0].Kill())
	v.see("details", "The outcome is unknown")
	v.click("Sign out")
	v.see("#caller", "You are still signed in, because n1 doesn't answer")
	v.audit("still-signed-in")
	must.OK(t, v.Nodes[0].Start())
	must.OK(t, v.Nodes[0].AwaitReady(t.Context(), 0))

	signedOut := func() {
		t.Helper()
		for _, tab := range []*browser{v.browser, other} {
			tab.see("h1", "Sign in")
			if tab.has("body", "a secret") {
				t.Errorf("a tab still says: %s", tab.text("body"))
			}
		}
	}
	v.click("Sign out")
	signedOut()

	v.open("recovery") // this page makes no calls of its own
	v.signIn(v.token(t, "guest", admin.Rights{Subscribe: []string{"private"}}))
	other.see("main", "a secret")
	_, err := admin.New(v.client).RevokeToken(t.Context(), "guest")
	must.OK(t, err)
	signedOut()
}
