package browsertest

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"

	"github.com/go-rod/rod/lib/input"
)

// visit is one user's session. Each step continues where the previous one ended.
type visit struct {
	*browser
	*cluster
	operator string // the secret of a token for **
}

func TestConsole(t *testing.T) {
	// Small files and snapshots give a small stream its stores, and make a new node copy files.
	c := startCluster(t, "--tip-size", "4MiB", "--segment-size", "64KiB", "--store-size", "128KiB",
		"--compact-fan-out", "32", // so that the layout has one run of tier 1, and some segments
		"--snapshot-size", "8MiB")
	v := visit{startBrowser(t, "https://"+c.Nodes[0].HTTP+"/"), c, c.token(t, "ops", admin.Rights{Admin: []string{"**"}})}
	v.open("cluster")
	v.see("h1", "Sign in")
	v.audit("sign-in")
	v.MustEval(`() => document.querySelector(".field span").remove()`) // the audit must be able to fail
	v.MustEval(`() => document.querySelector("input").placeholder = ""`)
	if len(v.findings()) == 0 {
		t.Error("axe-core accepts a field without a label")
	}
	v.open("cluster")
	v.signIn("wrong")
	v.see("main", "The token is unknown")
	v.signIn(v.operator)
	v.see("#caller", "ops")

	v.step(t, "topics", v.topics)
	v.step(t, "messages", v.messages)
	v.step(t, "recovery", v.recovery)
	v.publishMarkup(t)
	v.step(t, "layout", v.layout)
	v.step(t, "markup", v.markup)
	v.step(t, "forgery", v.forgery)
	v.step(t, "retention", v.retention)
	v.step(t, "backup", v.backup)
	v.step(t, "tenant", v.tenant)
	v.step(t, "operating", v.operating)
	v.step(t, "causes", v.causes)
	v.step(t, "stalled", v.stalled)
	v.step(t, "absence", v.absence)
	v.step(t, "members", v.members)
}

func (v visit) signIn(secret string) {
	v.fill("Token", secret)
	v.press(input.Enter)
}

// topics answers: which topic grows fastest?
func (v visit) topics(t *testing.T) {
	v.until("the fastest topic", func() bool {
		v.publish(t, "shop/video/frames", strings.Repeat("x", 100_000))
		v.open("topics")
		v.see(".tiles", "Topics")
		return strings.HasPrefix(v.text(".ranking li"), "shop/video/frames")
	})
	v.audit("topics")
	v.open("topics", "prefix", "shop") // a burst soon stops counting as growth
	v.see(".tiles", "Growth, last 10 s 0 B/s")
	v.open("topics") // the ranking no longer has topics of the sample, so only one link begins with npm-cli/
	v.tabTo("npm-cli/")
	v.press(input.Enter)
	v.see(".tiles", "Messages published "+grouped(v.npm))
	v.click("Name")
	v.see("th[aria-sort=ascending]", "Name")
	v.click("All topics")
	v.see(".tiles", "Topics "+grouped(*topicCount+2)) // with shop/video/frames and _audit
	v.fill("Search all", "VIDEO/FR")
	v.press(input.Enter)
	v.see("main", "Topics with “VIDEO/FR”...shop/video/frames")
	v.MustElement(".treemap a").MustClick()
	v.see("main", "Latest value...97.7 KiB")
}

func grouped(n int) string {
	if n < 1000 {
		return fmt.Sprint(n)
	}
	return fmt.Sprintf("%s,%03d", grouped(n/1000), n%1000)
}

func (v visit) messages(t *testing.T) {
	v.publish(t, "shop/orders/created", `{"order":12345678901234567890,"items":[{"sku":"a, b: \"c\""}],"notes":{}}`)
	v.open("messages", "filter", "shop/orders/created")
	v.see(".payload", `{ "order": 12345678901234567890, "items": [ { "sku": "a, b: \"c\"" } ], "notes": {} }`)
	v.click("Hex")
	v.see(".payload", "00000 7b 22 6f")

	v.fill("Filter", "shop/orders/**")
	v.press(input.Enter)
	v.see("main", "Start...Show Publish a message Newest first Live")
	v.publish(t, "shop/orders/scan", "\xff\x00")
	v.see(".messages", "shop/orders/scan 2 B of binary data...shop/orders/created")
	v.tabTo("#")
	v.press(input.Enter) // opening a message pauses
	v.see("main", "Paused...00000 ff 00")
	v.audit("messages")
	v.publish(t, "shop/orders/paid", "during the pause")
	v.see(".toolbar [role=status]", "Paused")
	v.click("Resume")
	v.see(".messages", "during the pause")
	if n := len(v.MustElements(".messages summary")); n != 3 {
		t.Errorf("%d messages after the pause, want 3", n)
	}

	v.fill("Filter", "**")
	v.control("Start").MustSelect("An hour ago")
	v.click("Show")
	v.see("main", "Oldest first...Payload #1 ...100 messages so far")
	v.click("Read more")
	v.see("main", "#100 ...#101 ...#200 ...200 messages so far")
}

// recovery answers: which client is behind, and what would a filter cost?
func (v visit) recovery(t *testing.T) {
	billing := v.token(t, "billing", admin.Rights{Subscribe: []string{"**"}})
	live := v.subscribeAs(t, v.Nodes[1], billing, "shop/orders/**")
	go func() {
		for range live.Messages(t.Context()) { // otherwise it would soon be behind, too
		}
	}()
	v.subscribeAs(t, v.Nodes[1], v.slowToken(t, "archive"), "**")

	v.open("cluster")
	v.see(".problems", "1 subscription is behind The subscription of token archive...counting those of all topics")
	v.see("main", "Busiest tenants...% from token ")
	v.audit("cluster")
	v.click("1 subscription is behind")
	v.see("tbody", "token archive...on n2...Behind Its read quota is used up...token billing...shop/orders/** Live")
	v.audit("subscriptions")
	v.click("Recovery")
	v.fill("Filter", "npm-cli/**")
	v.press(input.Enter)
	v.see(".tiles", "Messages "+grouped(v.npm))
	v.see(".sources", "Recent messages")
	v.audit("recovery")
	v.fill("Filter", "a/**/b")
	v.click("Explain")
	v.see("[role=alert]", "Invalid filter")
}

func (v visit) layout(t *testing.T) {
	v.open("layout")
	v.see(".tiles", "Data files...In subtree stores...Compaction backlog")
	v.see("main", "Sorted runs...Tier 1...The stores of the run #...Disk")
	v.see("main", "What readers read: a sample...random topics")
	v.see("main", "Median waste...Sum of waste...Most waste...Worst ratio...random subtrees")
	v.audit("layout")
	v.open("layout", "seq", "1")
	v.see("main", "The stores of the run #1 to")
	v.tabTo("Segments")
	v.press(input.Enter)
	v.see("main", "The segment #")
	v.see(".card + .card .chart .legend", "n1...×...n2...×...n3...×")
	v.useCharts()
}

// useCharts hides a line in the first of two charts, and moves the pointer into that chart and out of it.
func (v visit) useCharts() {
	count := func(selector string, want int) {
		v.until(fmt.Sprint(want, " of ", selector), func() bool { return len(v.MustElements(selector)) == want })
	}
	count(".chart .curve", 6)
	v.tabTo("n2:")
	v.press(input.Enter)
	count(".chart .curve", 5)
	v.MustElement(".chart svg").MustHover()
	count(".chart .cursor", 2)
	v.audit("charts")
	v.MustElement(".tiles").MustHover()
	count(".chart .cursor", 0)
}

func (v visit) useSplits() {
	v.see("h1", "An adaptive split into 2 data files...instead of")
	v.see(".outcomes", "Adaptive, with a given number of stores 2...None 1...By three levels 3")
	v.see(".pair", "Adaptive split: 2 stores...by three levels: 3 stores")
	v.audit("split")

	v.setView(390, "light")
	if !v.MustEval(`() => document.querySelector(".outcomes").getBoundingClientRect().bottom < 600`).Bool() {
		v.browser.t.Error("the figures aren't on the first screen of a phone")
	}

	v.tabTo("npm-cli")
	v.press(input.Enter)
	v.see(".crumbs", "All topics npm-cli")
	v.click("All topics")
	v.see(".icicle", "npm-cli")
	v.MustEval(`() => history.back()`)
	v.see(".crumbs", "All topics npm-cli")
	v.MustEval(`() => history.back()`)
	v.see(".icicle", "npm-cli")
}

// TestSplit uses the page of "chorale split --html", which needs no cluster.
func TestSplit(t *testing.T) {
	if *binary == "" {
		t.Skip("run make suite NAME=console")
	}

	v := visit{browser: startBrowser(t, "file://")}
	v.step(t, "page", v.split)
}

func (v visit) split(t *testing.T) {
	stream := filepath.Join(t.TempDir(), "sample.tsv")
	page := filepath.Join(t.TempDir(), "page.html")
	lines := ""
	for _, topic := range []string{"npm-cli/a/b/c", "npm-cli/a/b/d", "npm-cli/e", markup + "/</script>"} {
		lines += "1\t" + topic + "\t1000\tx\n"
	}
	must.OK(t, os.WriteFile(stream, []byte(lines), 0o644))
	if out, err := exec.Command(*binary, "split", stream, "--stores", "2", "--html", page).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	v.loadURL("file://" + page)
	v.useSplits()
	v.seeMarkup(".icicle")
}

// seeMarkup checks that the markup is shown as text, and that none of it has had an effect.
func (v visit) seeMarkup(selector string) {
	v.browser.t.Helper()
	v.see(selector, markup[1:]) // JSON escapes the first character
	if v.MustEval(`() => "hacked" in window || document.querySelector("main :is(img, script)") !== null`).Bool() {
		v.browser.t.Errorf("markup has had an effect on %s", v.MustInfo().URL)
	}
}

func (v visit) publishMarkup(t *testing.T) {
	v.publish(t, markup+"/"+markup+"/</script>", strings.Repeat(markup, 10_000))
	v.publish(t, markup+"/"+markup+"/json", fmt.Sprintf("{%q:[%[1]q]}", markup),
		client.Header{Key: markup, Value: []byte(markup)})
}

func (v visit) markup(t *testing.T) {
	subtree := markup + "/" + markup + "/**"
	v.open("topics", "order", "name")
	v.MustElementR("tbody a", "hacked").MustClick()
	v.seeMarkup(".crumbs")
	v.seeMarkup("tbody")
	v.audit("markup")
	v.click("Read them")
	v.see(".messages", "/json")
	v.click("#")
	v.seeMarkup(".headers")
	v.seeMarkup(".payload")
	v.open("topics", "search", markup)
	v.seeMarkup("tbody")

	v.subscribeAs(t, v.Nodes[1], v.slowToken(t, "slow"), subtree, "npm-cli/**", "ansible/**")
	v.open("cluster")
	v.seeMarkup(".problems")
	v.open("consumers", "search", markup)
	v.seeMarkup("tbody")
	v.open("recovery", "filter", subtree)
	v.see(".tiles", "Messages")
	// The markup sorts before all other topics, so it is the first topic of its file. The padding fills the segment.
	seq := v.publish(t, markup+"/padding", "x")
	v.publish(t, "padding", strings.Repeat("x", 256<<10))
	v.open("layout", "seq", fmt.Sprint(seq))
	v.seeMarkup("main")
	v.open("operate", "part", "retention")
	v.fill("Filter", subtree)
	v.fill("Keep for", "9d")
	v.click("Preview")
	v.fill("Type delete", "delete")
	v.seeMarkup("dialog")
	v.click("Set policy")
	v.click("Close")
	v.seeMarkup("section:has(#filter) tbody")
	v.open("messages", "filter", "a", "from", "<img src=x>")
	v.see("[role=alert]", "<img src=x>")
	v.open(markup)
	v.see("h1", "Cluster")

	// Even a careless script couldn't insert markup.
	if _, err := v.Eval(`() => { document.body.innerHTML = "<b>" }`); err == nil || len(v.takeMistakes()) > 1 {
		t.Errorf("innerHTML: %v", err)
	}
}

// forgery attacks from another port of the same host. The browser sends the cookie from there, despite SameSite.
func (v visit) forgery(t *testing.T) {
	attacker := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `<!doctype html><form method=post action="%sv1/retention?filter=forged&age=1h"></form>`, v.site)
	}))
	defer attacker.Close()
	v.loadURL(attacker.URL)
	leak := v.MustEval(`async (site) => {
		for (const path of ["messages/forged", "retention?filter=forged&age=1h", "members/n3?change=remove"]) {
			await fetch(site + "v1/" + path, { method: "POST", mode: "no-cors", credentials: "include" });
		}
		const frame = Object.assign(document.createElement("iframe"), { src: site });
		await new Promise((loaded) => { frame.onload = loaded; document.body.append(frame); });
		return fetch(site + "v1/cluster", { credentials: "include" }).then((r) => r.text(), () => "");
	}`, v.site).Str()
	v.until("the refusal of the frame", func() bool {
		return strings.Contains(fmt.Sprint(v.takeMistakes()), "frame-ancestors")
	})
	v.leave(func() { v.MustEval(`() => document.forms[0].submit()`) })
	v.see("body", "FOREIGN_ORIGIN")
	v.takeMistakes() // the attacker's

	v.open("operate")
	v.see("main", "n3 ...Voter")
	v.click("Retention")
	v.see("h2", "Retention")
	v.until("the policies", func() bool { return !v.MustHas(".loading") })
	if leak != "" || strings.Contains(v.text("main"), "forged") {
		t.Errorf("the attacker has read %q, and the page says %s", leak, v.text("main"))
	}
	v.open("topics", "search", "forged")
	v.see("main", "No topic has")
}

// retention uses only the keyboard.
func (v visit) retention(t *testing.T) {
	typeInto := func(label, text string) {
		v.tabTo(label)
		v.MustInsertText(text)
	}
	v.open("cluster")
	v.tabTo("Operate")
	v.press(input.Enter)
	v.tabTo("Retention")
	v.press(input.Enter)
	typeInto("Filter", "npm-cli/**")
	typeInto("Keep at most", "1KiB")
	v.press(input.Enter)
	v.see("dialog", "About...messages...would be deleted now...can't be restored")
	v.audit("confirmation")
	v.press(input.Escape)
	v.press(input.Enter) // the focus is back in the form
	typeInto("Type delete", "delete")
	v.press(input.Enter)
	v.see("dialog", "The policy for npm-cli/** is set")
	v.press(input.Enter)
	v.see("main", "npm-cli/** no limit 1 KiB no limit")
	v.audit("operate")
	v.tabTo("Remove the policy for npm-cli/**")
	v.press(input.Enter)
	v.tabTo("Remove policy")
	v.press(input.Enter)
	v.see("dialog", "was removed")
}

// backup runs the command that the page shows.
func (v visit) backup(t *testing.T) {
	v.open("operate", "part", "backup")
	v.see("main", "The audit log shows no backup...chorale backup")
	paths := strings.NewReplacer("/backup/chorale", t.TempDir(), "chorale-certs", string(v.Certs))
	command := exec.Command(*binary, strings.Fields(paths.Replace(v.text("pre")))[1:]...)
	command.Env = append(os.Environ(), "CHORALE_TOKEN="+v.operator)
	if out, err := command.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v: %s", command, err, out)
	}
	v.open("operate", "part", "backup")
	v.see("main", "The last backup started...ago, by token ops")
}

func (v visit) tenant(t *testing.T) {
	v.open("topics")
	v.click("Sign out")
	v.signIn(v.token(t, "shop", admin.Rights{Subscribe: []string{"shop/**"}}))
	v.see(".tiles", "Topics 4 ")
	v.click("Layout")
	v.see("main", "needs a token that operates the cluster")
	v.click("Operate")
	v.see("tbody", "n3")
	if n := len(v.MustElements("main button:enabled")); n > 0 {
		t.Errorf("%d buttons are enabled", n)
	}
	v.open("messages", "filter", "**")
	v.see("main", "Stopped...may only subscribe to shop/**")

	v.click("Cluster")
	if _, err := admin.New(v.client).RevokeToken(t.Context(), "shop"); err != nil {
		t.Fatal(err)
	}
	v.see("main", "Sign in...revoked")
	v.signIn(v.operator)
	v.see("#caller", "ops")
}

// causes gives the diagnosis of a lag some states that are hard to bring about.
func (v visit) causes(t *testing.T) {
	for status, want := range map[string]string{
		`{"raft_last_index": 500, "raft_applied_index": 100}`:  "still has to apply 400 entries",
		`{"raft_last_index": 100, "raft_applied_index": 90}`:   "hasn't stored the newest 400 entries",
		`{"fetch": {"missing_files": 2, "left_seconds": 120}}`: "copying 2 files from other nodes",
		`{"disk": {"low": true, "shortage": "bytes"}}`:         "Its disk is full",
	} {
		got := v.MustEval(`async (status) => {
			const cluster = await (await fetch("v1/cluster")).json(), { problems } = await import("./console/health.js");
			cluster.nodes.forEach((node) => Object.assign(node.status, { last_seq: 1000, raft_last_index: 500 }));
			Object.assign(cluster.nodes[1].member, { caught_up: false, leader: false });
			Object.assign(cluster.nodes[1].status, { last_seq: 1 }, JSON.parse(status));
			return problems(cluster, {}).map((p) => p.title + ": " + p.advice).join();
		}`, status).Str()
		if !strings.Contains(got, "n2 lags by 999 messages") || !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", status, got, want)
		}
	}
}

// stalled has a client that doesn't read.
func (v visit) stalled(t *testing.T) {
	for range 40 { // more than the client's buffers hold
		v.publish(t, "unread", strings.Repeat("x", 1<<19))
	}
	v.subscribeAs(t, v.Nodes[0], v.operator, "unread")
	v.open("consumers", "search", "unread")
	v.see("tbody", "Behind The program has handled nothing for ...0/s falling behind")
}

// follower returns the index of n2 or n3, whichever the table of nodes shows first as a ready follower.
func (v visit) follower() (index int) {
	row := regexp.MustCompile(`n([23]) \S+ \S+ Ready Voter`)
	v.until("a follower", func() bool {
		match := row.FindStringSubmatch(v.text("tbody"))
		if match != nil {
			index = int(match[1][0] - '1')
		}
		return match != nil
	})
	return index
}

// absence checks that the console shows when a node was last seen, even if the page is opened after the
// node has gone silent.
func (v visit) absence(t *testing.T) {
	v.open("cluster")
	i := v.follower()
	id := fmt.Sprint("n", i+1)
	must.OK(t, v.Nodes[i].Signal(syscall.SIGSTOP))
	defer v.Nodes[i].Signal(syscall.SIGCONT)
	v.publish(t, "filler", "x")
	v.open("cluster")
	v.see("main", id+" ...paused...It was last seen ... ago, at message #..."+
		"Start it, or if it won't come back, remove it...runbooks/lost-node.md...up to ...message")
	if v.has(".problems", "at message #0") {
		t.Errorf("the position is missing: %s", v.text(".problems"))
	}
	v.audit("cluster-paused")
	v.click("Operate")
	v.ask("Remove: "+id, id+" is down. It was last seen...demote it instead")
	if v.MustHas("dialog .warn") {
		t.Errorf("a warning about the right node: %s", v.text("dialog"))
	}
}

// cutLogs makes all nodes delete the start of their logs, so that a new node must copy files.
func (v visit) cutLogs(t *testing.T) {
	const entries = 300 // more than a log keeps after a snapshot
	for range entries {
		v.publish(t, "filler", "x")
	}
	for range 40 {
		v.publish(t, "filler", strings.Repeat("x", 1<<19))
	}
	for _, n := range v.Nodes[:3] {
		v.until("a snapshot of "+n.Name, func() bool {
			snapshots, _ := os.ReadDir(filepath.Join(n.Dir, "raft", "snapshots"))
			return slices.ContainsFunc(snapshots, func(s os.DirEntry) bool {
				var term, index int
				fmt.Sscanf(s.Name(), "%d-%d", &term, &index)
				return index > entries && !strings.HasSuffix(s.Name(), ".tmp")
			})
		})
	}
}

// members answers: which node lags and why, and how do I remove a node safely?
func (v visit) members(t *testing.T) {
	v.open("cluster")
	v.see("tbody", "n1 ...Ready...n2 ...Ready...n3 ...Ready")
	v.cutLogs(t)
	n4, err := v.NewNode("n4")
	must.OK(t, err)
	n4.Flags = append(n4.Flags, "--fetch-rate", "4KiB", "--non-voter")
	must.OK(t, n4.Start())
	defer n4.Stop()
	v.open("cluster")
	v.see(".problems", "n4 is not ready...missing")
	v.audit("cluster-lagging")

	v.click("Operate")
	must.OK(t, n4.Signal(syscall.SIGSTOP))
	v.ask("Remove: n2", "n2 is healthy, and n4 is down")
	must.OK(t, n4.Signal(syscall.SIGCONT))
	v.see("dialog .notice.warn", "n2 is healthy")
	v.audit("wrong-node")
	v.click("Cancel")
	v.ask("Remove: n4", "n4 leaves the cluster for good...3 of 3 voters would be healthy")
	v.fill("Type n4", "n4")
	v.click("Remove")
	v.see("dialog", "n4 was removed")
	v.click("Close")
	v.until("the removal", func() bool { return !strings.Contains(v.text("tbody"), "n4") })

	id := fmt.Sprint("n", v.follower()+1)
	other := v.newTab("operate")
	other.ask("Make leader: "+id, "hands the leadership")
	v.MustActivate()
	v.click("Make leader: " + id)
	v.click("Make leader")
	v.see("dialog", id+" is the leader")
	v.click("Close")
	v.see("tbody", id+" API ...Ready Leader")
	other.click("Make leader")
	other.see("dialog .bad", "has changed meanwhile")
	other.MustClose()

	v.ask("Remove: n3", "2 of 2 voters would be healthy...add the new node first")
	v.click("Cancel")
	v.ask("Drain: n3", "2 of 3 voters would be healthy...One more failure would stop it")
	v.click("Drain")
	v.see("dialog", "n3 is stopping")
	v.click("Close")
	_, err = v.Nodes[2].AwaitExit(t.Context())
	must.OK(t, err)
	v.seeRefusal("Drain: n2", "n2 can't be drained now: 1 of 3 voters would be healthy")
	v.seeRefusal("Demote: n2", "only 1 of 2 voters would be healthy")
	v.ask("Demote: n3", "2 of 2 voters would be healthy")
	v.click("Cancel")
	v.click("Cluster")
	v.see(".problems", "n3 was drained...One more failure stops the cluster")
	v.see("main", "Can lose...0 voters...2 of 3 healthy")

	must.OK(t, v.Nodes[1].Kill())
	v.see(".problems", "The cluster has no leader...n2 ...It was last seen") // only the page remembers that
	v.see(".problems", "runbooks/lost-majority.md...You can't remove a node")
	v.audit("cluster-broken")
	must.OK(t, v.Nodes[0].Kill())
	v.see("[role=alert]", "n1 doesn't answer")
}
