package browsertest

import (
	"crypto/tls"
	"strings"
	"testing"
	"time"

	"chorale/client/admin"
	"chorale/internal/must"

	"github.com/go-rod/rod/lib/input"
)

// operating visits all pages with a token that operates the cluster, but reads nothing.
func (v visit) operating(t *testing.T) {
	v.open("operate", "part", "tokens")
	v.click("Sign out")
	v.see("h1", "Sign in")
	v.signIn(v.token(t, "oncall", admin.Rights{Operate: true}))
	v.see("#caller", "oncall")
	for _, page := range []string{"topics", "messages", "recovery"} {
		v.open(page)
		v.see("main", "may not read any topic")
	}
	for _, page := range [][]string{
		{"cluster", "n3"}, {"consumers", "Plain subscriptions"}, {"layout", "iles"},
	} {
		v.open(page[0])
		v.see("main", page[1])
		v.seeNoRefusal(t)
	}
	for part, want := range map[string]string{
		"members": "n3", "retention": "To change a policy", "deletion": "To delete topics...Erasures",
		"tokens": "Operate the", "certificates": "member n1", "quotas": "To change a quota", "settings": "Preview",
		"backup": "To take a backup",
	} {
		v.open("operate", "part", part)
		v.see("main", want)
		v.seeNoRefusal(t)
	}
	v.open("operate", "part", "certificates")
	v.see("tbody", "member n1")
	v.audit("certificates")

	v.click("Sign out")
	v.see("h1", "Sign in")
	v.signIn(v.operator)
	v.see("#caller", "ops")
	v.open("operate", "part", "tokens")
	v.fill("Name", "second")
	v.click("Operate the cluster")
	v.click("Create…")
	v.see("dialog", "It may change members and settings")
	v.click("Create token")
	v.see("dialog", "Save the secret")
	list, err := admin.New(v.client).Tokens(t.Context())
	must.OK(t, err)
	if tokens := list.Tokens; !tokens[len(tokens)-1].Rights.Operate {
		t.Errorf("the new token is %+v", tokens[len(tokens)-1])
	}

	ca, err := v.Certs.ClientCA()
	must.OK(t, err)
	pair, err := ca.Client("laptop", time.Hour)
	must.OK(t, err)
	must.OK(t, v.Certs.Save("laptop", pair, false))
	config, err := v.Certs.Files("laptop").ClientConfig()
	must.OK(t, err)
	conn, err := tls.Dial("tcp", v.Nodes[1].HTTP, config)
	must.OK(t, err)
	defer conn.Close()
	v.open("operate", "part", "certificates", "search", "laptop")
	v.ask("Revoke: laptop", "All nodes refuse it")
	other := v.newTab("operate?part=certificates&search=laptop")
	other.ask("Revoke: laptop", "All nodes refuse it")
	v.MustActivate()
	v.MustElement("dialog input").MustInput("laptop")
	v.press(input.Enter)
	v.see("dialog", "was revoked")
	other.MustElement("dialog input").MustInput("laptop")
	other.press(input.Enter)
	other.see("dialog .bad", "is revoked already")
	v.open("operate", "part", "certificates", "search", "laptop")
	v.see("tbody", "laptop...revoked")
}

func (v visit) seeNoRefusal(t *testing.T) {
	v.until("the page has loaded", func() bool { return len(v.MustElements("main .loading")) == 0 })
	if text := v.text("main"); strings.Contains(text, "may not") {
		t.Errorf("the page has a refusal: %s", text)
	}
}
