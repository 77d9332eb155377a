package browsertest

import (
	"testing"

	"chorale/client/admin"
)

// These steps of TestTruth check that a tab knows whose rights it uses.

// signInAtAnotherPort uses two nodes of one host. They share the cookie, but their tabs can't tell each other.
func (v visit) signInAtAnotherPort(t *testing.T) {
	guest := v.token(t, "guest", admin.Rights{Subscribe: []string{"a"}})
	v.switchTo(guest, "guest")

	// This change follows the new cookie at once, before the tab can have noticed it.
	refusal := v.MustEval(`async (token) => {
		const {post} = await import("./console/api.js");
		await fetch("v1/session", {method: "POST", body: JSON.stringify({token})});
		return post("messages", {}, {topic: "by/guest"}).then(() => "published", (error) => error.code);
	}`, v.operator).Str()
	if refusal != "SESSION_CHANGED" {
		t.Errorf("a change in the name of the guest, with the operator's cookie: %s", refusal)
	}
	v.see("#caller", "Another tab has signed in. ops")
	v.audit("another-tab")

	other := v.openTab(v.others[0]+"#recovery", true)
	other.see("#caller", "ops")
	other.MustEval(`async (token) => void await fetch("v1/session", {method: "POST", body: JSON.stringify({token})})`,
		guest)
	v.see("#caller", "guest")
}

func (v visit) signOutOfOneHost(*testing.T) {
	other := visit{browser: v.openTab(v.others[1]+"#recovery", true)}
	other.signIn(v.operator)
	other.see("#caller", "ops")

	v.MustActivate()
	v.click("Sign out")
	v.see("main", "applies to all tabs that show 127.0.0.1, on any port. Under another host name, you have a separate")
	other.loadURL(v.others[1] + "#recovery")
	other.see("#caller", "ops")
}
