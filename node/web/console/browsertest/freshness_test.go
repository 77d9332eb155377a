package browsertest

import (
	"flag"
	"fmt"
	"os"
	"strings"
	"syscall"
	"testing"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/jepsen/procs"
	"chorale/jepsen/procs/procstest"

	"github.com/go-rod/rod/lib/input"
)

var tabCount = flag.Int("tabs", 8, "how many live views to open at once; more than 6")

// TestFreshness checks that no page shows an old fact as current. Without TLS, all tabs share six connections.
func TestFreshness(t *testing.T) {
	c := startNodes(t, procstest.Options{})
	v := visit{browser: startBrowser(t, "http://"+c.Nodes[0].HTTP+"/"), cluster: c}
	v.briefAudits = true

	v.step(t, "empty", v.emptyCluster)
	v.publish(t, "news/today", "first")
	v.step(t, "tabs", v.manyTabs)
	v.step(t, "frozen", v.frozen)
	v.step(t, "latest", v.latestValue)
	v.step(t, "burst", v.burst)
	v.step(t, "stored", v.stored)
	v.step(t, "place", v.place)
	v.step(t, "election", v.election)
	v.step(t, "recreated", v.recreated)
}

// newTab opens a page in another window of the same browser, which counts as visible. It is closed after the step.
func (b *browser) newTab(page string) *browser {
	b.t.Helper()
	return b.openTab(b.site+"#"+page, true)
}

// freeze pauses some nodes until the test ends, or until the result is called.
func freeze(t *testing.T, nodes ...*procs.Node) (thaw func()) {
	signal := func(s syscall.Signal) {
		for _, n := range nodes {
			if n.Running() {
				must.OK(t, n.Signal(s))
			}
		}
	}
	signal(syscall.SIGSTOP)
	thaw = func() { signal(syscall.SIGCONT) }
	t.Cleanup(thaw)
	return thaw
}

// seeNo waits until an element no longer has a text.
func (b *browser) seeNo(selector, text string) {
	b.t.Helper()
	b.until(fmt.Sprintf("the end of %q in %s", text, selector), func() bool { return !b.has(selector, text) })
}

func (v visit) emptyCluster(t *testing.T) {
	v.open("cluster")
	v.see("main", "There are no messages to read. Publish one")
	v.audit("empty")
}

func (v visit) manyTabs(t *testing.T) {
	var tabs []*browser
	for range *tabCount {
		tabs = append(tabs, v.newTab("messages?filter=news/**"))
		tabs[len(tabs)-1].see("main", "Live...first")
	}
	v.publish(t, "news/today", "for all tabs")
	for _, tab := range tabs {
		tab.see(".messages", "for all tabs")
	}

	v.frozenPeer(t, tabs)
}

// frozenPeer makes each report about the cluster slow, so that the requests of the tabs queue in the browser.
func (v visit) frozenPeer(t *testing.T, tabs []*browser) {
	for _, tab := range tabs {
		tab.MustEval(`() => { location.hash = "#cluster" }`)
		tab.see("main", "All is well")
	}
	for _, tab := range tabs { // a test that polls could miss a banner
		tab.MustEval(`() => {
			const banner = document.querySelector(".banner");
			window.blamed = "";
			new MutationObserver(() => blamed = banner.textContent.includes("n1") ? banner.textContent : blamed)
				.observe(banner, {subtree: true, childList: true, characterData: true});
		}`)
	}

	thaw := freeze(t, v.Nodes[2])
	for _, tab := range tabs {
		tab.see(".problems", "n3 ...paused")
	}
	for _, tab := range tabs {
		if banner := tab.MustEval(`() => blamed`).Str(); banner != "" {
			t.Errorf("a tab has blamed the healthy node: %s", banner)
		}
	}

	thaw()
	tabs[0].see("main", "All is well")
}

func (v visit) frozen(t *testing.T) {
	pages := map[string]string{
		"cluster": "All is well...Can lose", "topics": "news/", "messages?filter=news/today": "Live",
		"consumers": "no group yet", "recovery": "Explain", "layout": "No data files", "operate": "Ready",
	}
	tabs := map[string]*browser{}
	for page, text := range pages {
		tabs[page] = v.newTab(page)
		tabs[page].see("main", text)
	}

	thaw := freeze(t, v.Nodes[0])
	for page, tab := range tabs {
		tab.see(".banner", "n1 doesn't answer What you see is from ... s ago")
		for _, claim := range []string{"All is well", "Can lose", "Live", "Ready"} {
			if tab.has("main", claim) {
				t.Errorf("%s still says %s", page, claim)
			}
		}
	}
	tabs["cluster"].audit("frozen")

	thaw()
	for page, tab := range tabs {
		tab.see("main", pages[page])
		tab.seeNo("main", "What you see is from")
	}
}

func (v visit) latestValue(t *testing.T) {
	const latest = "section:has(> .message)"
	v.publish(t, "..", "old")
	v.publish(t, "../below", "x")
	v.open("messages", "filter", "..")
	v.see(latest, "old")
	v.see("main", "doesn't match the topics below it. To include them, use ../**")
	v.publish(t, "..", "new")
	v.see(latest, "new")
	_, err := admin.New(v.client).Delete(t.Context(), "..")
	must.OK(t, err)
	v.see(latest, "This topic has no messages")
}

// burst lets messages arrive during a pause. The view must end with the newest, and leave out only those that
// don't fit into its 300 rows.
func (v visit) burst(t *testing.T) {
	for _, c := range []struct {
		messages int
		search   string
		skips    bool
	}{{120, "", false}, {299, "", false}, {301, "number", true}} {
		name := fmt.Sprint("burst/", c.messages)
		v.open("messages", "filter", name+"/**", "search", c.search)
		v.see("main", "Live")
		v.click("Pause")
		for i := range c.messages {
			v.send(t, name, fmt.Sprint("number ", i+1))
		}
		must.OK(t, v.publisher.Flush(t.Context()))
		v.click("Resume")
		v.see(".messages li", fmt.Sprint("number ", c.messages))
		v.publish(t, name, "last number")
		v.see(".messages li", "last number")
		rows := len(v.MustElements(".messages summary"))
		if v.has("main", "Too many messages") != c.skips || (!c.skips && rows != c.messages+1) {
			t.Errorf("after %d messages, there are %d rows: %.2000s", c.messages, rows, v.text("main"))
		}
	}
}

func (v visit) stored(t *testing.T) {
	count := func() (n int) {
		v.see(".tiles", "Messages ... stored")
		_, after, _ := strings.Cut(v.text(".tiles"), "Messages ")
		fmt.Sscan(after, &n)
		return n
	}
	v.open("cluster")
	before := count()
	if v.has("main", "There are no messages") {
		t.Errorf("the page calls a cluster with %d messages empty", before)
	}
	policy := admin.RetentionPolicy{Filter: "burst/120", KeepLast: 21}
	_, err := admin.New(v.client).SetRetention(t.Context(), policy)
	must.OK(t, err)
	v.until("100 fewer messages", func() bool { return count() <= before-100 })

	seq := v.publish(t, "news/today", "chosen")
	at := v.latest(t, "news/today").Time
	v.publish(t, "news/today", "later")
	v.open("topics", "prefix", "news", "changes", "true", "at", at.UTC().Format("2006-01-02T15:04:05.999999999Z"))
	v.see("main", fmt.Sprintf("1 topic changed after #%d.", seq))
}

// place checks that sorting, the Back button and another time zone lose nothing.
func (v visit) place(t *testing.T) {
	scrolled := func() bool { return v.MustEval(`() => scrollY > 100`).Bool() }
	for i := range 60 {
		v.send(t, fmt.Sprint("many/", i), "x")
	}
	must.OK(t, v.publisher.Flush(t.Context()))
	v.open("topics", "prefix", "many")
	v.click("Show more")
	v.seeNo("main", "Show more")
	v.see("tbody", "59")
	if !scrolled() {
		t.Error("the page has jumped to the top")
	}

	v.open("messages", "filter", "burst/301", "from", "first")
	v.click("Read more")
	v.see("main", "200 messages so far")
	v.MustEval(`() => { location.hash = "#layout" }`)
	v.see("h1", "Layout")
	v.MustEval(`() => history.back()`)
	v.see("main", "200 messages so far")

	v.click("Publish a message")
	v.set("payload", "a draft")
	v.control("Time zone").MustSelect("UTC")
	v.MustElement("#topic").MustType(input.Enter)
	v.see("details [role=status]", "Published as")
	if got, err := v.client.Get(t.Context(), "burst/301", client.GetOptions{}); string(got.Payload) != "a draft" {
		t.Errorf("published %q: %v", got.Payload, err)
	}
}

// election opens Topics while the cluster has no leader.
func (v visit) election(t *testing.T) {
	thaw := freeze(t, v.Nodes[1:]...)
	v.open("topics")
	v.see("main", "leader")
	thaw()
	v.see("main", "Slide back in time...This level")
}

// recreated replaces the cluster by an empty one, at the same addresses. A live view can't continue there.
func (v visit) recreated(t *testing.T) {
	v.open("messages", "filter", "news/**")
	v.see("main", "Live...later")
	for _, n := range v.Nodes {
		must.OK(t, n.Kill())
		must.OK(t, os.RemoveAll(n.Dir))
	}
	must.OK(t, v.Start(t.Context()))

	v.see("main", "Stopped...another cluster...Reload the page")
	if v.has("main", "Resume") {
		t.Error("the page offers to resume")
	}
}
