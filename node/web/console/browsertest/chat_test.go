package browsertest

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/ports"
	"chorale/jepsen/procs"

	"github.com/go-rod/rod/lib/input"
	"github.com/go-rod/rod/lib/proto"
)

// chat is docs/examples/chat on a secured cluster, with two users.
type chat struct {
	*cluster
	alice, bob *chatUser
	general    []string // all messages of the conversation General, as "author: text"

	restartBackend func(tokenSeconds string)
}

// TestChat uses docs/examples/chat, while nodes fail and tokens expire. Each step builds on the earlier ones.
func TestChat(t *testing.T) {
	requireChat(t)
	c := newChat(t)

	step := func(name string, f func(*testing.T)) {
		c.alice.step(t, name, func(t *testing.T) {
			c.bob.t = t
			f(t)
			for _, mistake := range c.bob.takeMistakes() {
				t.Error(mistake)
			}
		})
		if t.Failed() {
			t.FailNow()
		}
	}
	step("paging", c.paging)
	step("hostile user", c.hostileUser)
	step("foreign messages", c.foreignMessages)
	step("only spaces", c.onlySpaces)
	step("refused message", c.refusedMessage)
	step("left page", c.leftPage)
	step("killed node", c.killedNode)
	step("frozen node", c.frozenNode)
	step("erasure", c.erasure)
	step("expiring token", c.expiringToken)
	step("erasure while offline", c.erasureWhileOffline)
}

func newChat(t *testing.T) *chat {
	dir := t.TempDir()
	if output, err := exec.Command(chatSource+"install.sh", dir).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	addresses, err := procs.FreePorts(1)
	must.OK(t, err)
	origin := "http://" + addresses[0]
	_, port, _ := net.SplitHostPort(addresses[0])

	c := &chat{cluster: startEmptyCluster(t, "--http-origins", origin)}
	_, secret, err := c.CreateToken(t.Context(), "chat/**")
	must.OK(t, err)

	var nodes []string
	for _, n := range c.Nodes {
		nodes = append(nodes, "https://"+n.HTTP)
	}
	stop := func() {}
	c.restartBackend = func(tokenSeconds string) {
		stop()
		_, stop = startChat(t, []string{
			"PORT=" + port,
			"CHAT_NODES=" + strings.Join(nodes, ","),
			"CHAT_TOKEN_SECONDS=" + tokenSeconds,
			"CHORALE_TOKEN=" + secret,
			"NODE_EXTRA_CA_CERTS=" + c.Certs.Files(c.Nodes[0].Name).CA,
		}, filepath.Join(dir, "server.mjs"))
	}
	c.restartBackend("3600") // a renewal would cover up a page that misses a deletion

	c.alice = startChatUser(t, origin+"/")
	c.bob = startChatUser(t, origin+"/")
	return c
}

// expect adds messages to General, and waits until both pages show all its messages once, in order.
func (c *chat) expect(messages ...string) {
	c.alice.t.Helper()
	c.general = append(c.general, messages...)
	c.alice.seeMessages(c.general...)
	c.bob.seeMessages(c.general...)
}

// pageBack checks that a fresh page has the last 50 messages, and loads all others.
func (c *chat) pageBack(u *chatUser) {
	for first := len(c.general) - 50; first > 0; first -= 50 {
		u.seeMessages(c.general[first:]...)
		u.click("Older messages")
	}
	u.seeMessages(c.general...)
	if u.has("#chat", "Older messages") {
		u.t.Error("the page offers messages before the first one")
	}
}

func (c *chat) paging(t *testing.T) {
	for i := range 110 {
		c.send(t, "chat/1", fmt.Sprintf(`{"author":"carol","text":"%d"}`, i))
		c.general = append(c.general, fmt.Sprint("carol: ", i))
	}
	must.OK(t, c.publisher.Flush(t.Context()))
	c.awaitEverywhere(t)

	c.alice.load("")
	c.alice.audit("chat-login")
	c.alice.load("?user=alice")
	c.bob.load("?user=bob")
	c.pageBack(c.alice)
	c.pageBack(c.bob)
	c.bob.seeOnScreen("10") // the oldest message before the last click

	c.alice.say("Hello")
	c.expect("alice: Hello")
	c.alice.seeOnScreen("Hello")
	c.bob.seeOnScreen("10")
}

// awaitEverywhere waits until each node has all of General. A page on a node that lags gets more than 50 messages.
func (c *chat) awaitEverywhere(t *testing.T) {
	last, err := c.client.Get(t.Context(), "chat/1", client.GetOptions{})
	must.OK(t, err)
	for _, n := range c.Nodes {
		must.OK(t, n.AwaitReady(t.Context(), last.Seq))
	}
}

func (c *chat) hostileUser(t *testing.T) {
	c.alice.seeNoTrace("Gift")
	for _, call := range []string{
		`client.page("chat/3")`,
		`client.page("chat/**")`,
		`client.publish("chat/1", "past the backend")`,
		`callBackend("POST", "message?topic=chat/3&sender=s&number=1", "What is it?")`,
		`callBackend("POST", "message?topic=chat/1&sender=s&number=1", "x".repeat(8001))`,
		`callBackend("POST", "message?topic=chat/1&sender=s&number=7", "a gap")`,
		`callBackend("DELETE", "conversation?topic=chat/3")`,
		`callBackend("DELETE", "conversation?topic=chat/**")`,
	} {
		if got := c.alice.try(call); got != "denied" {
			t.Errorf("%s: %s, want a refusal", call, got)
		}
	}

	c.bob.say(markup)
	c.expect("bob: " + markup)
	c.alice.seeOnScreen(markup)

	// Bob can neither take Alice's numbers, nor break her page, nor pose as her.
	post := func(u *chatUser, number int, body string) {
		call := fmt.Sprintf(`callBackend("POST", "message?topic=chat/1&sender=same&number=%d", %s)`, number, body)
		must.Equal(t, u.try(call), "ok")
	}
	post(c.bob, 1, `new Uint8Array([255])`)
	post(c.bob, 2, `'","author":"alice'`)
	post(c.alice, 1, `"my own number"`)
	c.expect("bob: \uFFFD", `bob: ","author":"alice`, "alice: my own number")
}

// foreignMessages publishes what the backend would never write. The later steps page through these messages, too.
func (c *chat) foreignMessages(t *testing.T) {
	for _, payload := range []string{
		"",
		"not JSON",
		"\xff\x00",
		`{"author":"carol","text":"cut off`,
		`null`,
		`7`,
		`["carol","an array"]`,
		`{"order":7}`,
		`{"author":"carol"}`,
		`{"author":"alice","text":7}`,
		`{"author":{"toString":null},"text":"can't become a string"}`,
		`{"author":"carol","text":{"toString":null}}`,
		strings.Repeat("[", 20_000) + strings.Repeat("]", 20_000),
		`{"author":"carol","text":"` + strings.Repeat("x", 1_000_000) + `"}`,
	} {
		c.publish(t, "chat/1", payload, client.Header{Key: "\xff", Value: []byte("\xfe")})
		c.general = append(c.general, ": This message can't be shown.")
	}

	// The backend's largest payload isn't foreign.
	longest := `callBackend("POST", "message?topic=chat/1&sender=long&number=1", "\x01".repeat(8000))`
	must.Equal(t, c.bob.try(longest), "ok")
	c.expect("bob: " + strings.Repeat("\x01", 8000))

	c.awaitEverywhere(t)
	c.alice.load("?user=alice")
	c.pageBack(c.alice)
}

func (c *chat) onlySpaces(t *testing.T) {
	must.Equal(t, c.alice.try(`callBackend("POST", "message?topic=chat/1&sender=s&number=1", " \t\n")`), "denied")

	c.alice.say(" \u00a0 ")
	if c.alice.MustHas(openConversation + "input:valid") {
		t.Error("the form accepts a message of spaces")
	}
	c.alice.fill("Message", " more than spaces")
	c.alice.press(input.Enter)
	c.expect("alice:  more than spaces")
}

func (c *chat) refusedMessage(t *testing.T) {
	setQuota := func(q admin.Quota) {
		_, err := admin.New(c.client).SetQuota(t.Context(), q)
		must.OK(t, err)
	}

	setQuota(admin.Quota{Subtree: "chat/**", StoredBytes: 1})
	c.alice.say("my draft")
	c.alice.see(".problem", "Not sent")
	c.alice.audit("chat")

	setQuota(admin.Quota{Subtree: "chat/**", StoredBytes: 1 << 30})
	c.alice.click("Send")
	c.expect("alice: my draft")
}

func (c *chat) leftPage(t *testing.T) {
	c.bob.dispatch("pagehide")
	c.alice.say("Are you there?")
	c.alice.see(".live", "Are you there?")
	if c.bob.has(".live", "Are you there?") {
		t.Error("a page that was left still has its subscription")
	}

	c.bob.dispatch("pageshow")
	c.expect("alice: Are you there?")
}

// killedNode drops the answer to a stored message, so the page must send it again. Before that, it kills Alice's node
// and restarts the backend.
func (c *chat) killedNode(t *testing.T) {
	c.alice.MustEval(`() => {
		statuses.clear();
		const original = fetch;
		window.fetch = async (url, options) => {
			const response = await original(url, options);
			if (!response.ok || !options.body?.includes("before the kill")) return response;
			window.fetch = original;
			return new Promise((_, reject) => window.dropAnswer = () => reject(new TypeError("Failed to fetch")));
		};
	}`)
	c.alice.say("before the kill")
	c.alice.until("the answer", func() bool { return c.alice.MustEval(`() => "dropAnswer" in window`).Bool() })

	n := c.alice.node(c.cluster)
	must.OK(t, n.Kill())
	c.expectFailover(n)
	c.restartBackend("3600")
	c.alice.MustEval(`() => dropAnswer()`)
	c.alice.say("after the kill")
	c.expect("alice: before the kill", "alice: after the kill")

	must.OK(t, n.Start())
	c.awaitEverywhere(t)
}

// frozenNode lets Alice send while the node that she reads from is frozen.
func (c *chat) frozenNode(t *testing.T) {
	c.alice.load("?user=alice")
	c.pageBack(c.alice)
	c.alice.say("before the freeze")
	c.expect("alice: before the freeze")
	c.alice.write("during the freeze")

	c.alice.MustEval(`() => statuses.clear()`)
	n := c.alice.node(c.cluster)
	must.OK(t, n.Signal(syscall.SIGSTOP))
	defer n.Signal(syscall.SIGCONT)
	c.alice.press(input.Enter, input.Enter) // an impatient user
	c.expectFailover(n)
	c.expect("alice: during the freeze")

	must.OK(t, n.Signal(syscall.SIGCONT))
	c.awaitEverywhere(t)
	c.bob.say("after the freeze")
	c.expect("bob: after the freeze")
}

// expectFailover waits until Alice is live on another node. Her page must have shown the outage.
func (c *chat) expectFailover(failed *procs.Node) {
	c.alice.until("another node", func() bool { return c.alice.node(c.cluster) != failed })
	if !c.alice.MustEval(`() => statuses.has("Reconnecting")`).Bool() {
		c.alice.t.Error("the page never said Reconnecting")
	}
}

// erasure lets Alice erase a conversation while Bob's tab has no subscription. Both tokens stay valid.
func (c *chat) erasure(t *testing.T) {
	c.shareSecret()
	c.bob.write("a draft in General")
	c.bob.dispatch("pagehide")
	c.awaitEverywhere(t)

	c.alice.erase("Weekend hike")
	c.alice.seeNoTrace("Weekend hike", "secret")
	c.bob.dispatch("pageshow")
	c.bob.seeNoTrace("Weekend hike", "secret")
	c.pageBack(c.bob)
	if got := c.bob.draft(); got != "a draft in General" {
		t.Errorf("Bob's draft is now %q", got)
	}

	c.alice.load("?user=alice#chat/2")
	c.alice.seeNoTrace("Weekend hike", "secret")
	erasures, err := admin.New(c.client).Erasures(t.Context())
	must.OK(t, err)
	if len(erasures) == 0 {
		t.Error("the cluster has no erasure")
	}
}

// shareSecret lets Alice open Weekend hike, and send its only message. Bob gets it, but stays in General.
func (c *chat) shareSecret() {
	c.alice.click("Weekend hike")
	c.alice.see(openConversation+"h2", "Weekend hike")
	c.alice.say("a secret")
	c.alice.seeMessages("alice: a secret")
	c.bob.see(".unread", "Weekend hike")
}

// expiringToken gives Bob short-lived tokens. The restarted backend also has all conversations again.
func (c *chat) expiringToken(*testing.T) {
	c.restartBackend("3600")
	c.alice.load("?user=alice")
	c.pageBack(c.alice)

	c.restartBackend("6")
	c.bob.load("?user=bob")
	c.pageBack(c.bob)
	c.bob.say("with the old token")
	c.expect("bob: with the old token")

	before := c.bob.tokens.Load()
	c.bob.until("a new token", func() bool { return c.bob.tokens.Load() > before })
	c.bob.say("with the new token")
	c.expect("bob: with the new token")
}

// erasureWhileOffline keeps Bob offline until his token has expired. His next token lacks the erased topic, so he gets
// a refusal instead of the deletion.
func (c *chat) erasureWhileOffline(t *testing.T) {
	c.shareSecret()
	must.OK(t, proto.NetworkSetBlockedURLs{Urls: []string{"*"}}.Call(c.bob))
	c.bob.see("#status", "Reconnecting")
	c.alice.erase("Weekend hike")

	must.OK(t, proto.NetworkSetBlockedURLs{Urls: []string{}}.Call(c.bob))
	c.bob.seeNoTrace("Weekend hike", "secret")
	c.bob.see(openConversation, "with the new token")
}

// TestChatDemo runs the script of make chat. With -pictures, it takes the picture for the chat's README.
func TestChatDemo(t *testing.T) {
	requireChat(t)
	addresses, release, err := ports.Reserve(25) // chorale dev takes five of every ten
	must.OK(t, err)
	defer release()
	_, port, _ := net.SplitHostPort(addresses[0])

	temporary := t.TempDir()
	site, stop := startChat(t, []string{"PORT=0", "TMPDIR=" + temporary}, chatSource+"demo.mjs", *binary, port)

	alice := startChatUser(t, site)
	alice.load("")
	alice.load(alice.control("Alice").MustProperty("search").Str())
	alice.see("#status", "Live")
	alice.see(openConversation, "bob...Good morning...alice...Count me in")
	if *pictures != "" {
		alice.MustSetViewport(800, 490, 1, false).MustScreenshot(filepath.Join(*pictures, "chat.png"))
	}

	stop()
	alice.see("#status", "Reconnecting")
	if left, err := os.ReadDir(temporary); err != nil || len(left) > 0 {
		t.Errorf("the demo has left %v behind (error: %v)", left, err)
	}
}
