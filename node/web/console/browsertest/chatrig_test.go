package browsertest

import (
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/jepsen/procs"

	"github.com/go-rod/rod/lib/input"
	"github.com/go-rod/rod/lib/proto"
)

const (
	chatSource       = "../../../../docs/examples/chat/"
	openConversation = "section:not([hidden]) " // a selector
)

// requireChat ends the test if the chat can't run.
func requireChat(t *testing.T) {
	if *binary == "" {
		t.Skip("run make suite NAME=console")
	}
	installed.Program(t, "node")
	installed.Program(t, "npm")
}

// startChat runs server.mjs or demo.mjs, and returns the URL that it prints. stop returns when it has exited.
func startChat(t *testing.T, env []string, args ...string) (site string, stop func()) {
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	must.OK(t, err)
	defer log.Close()

	cmd := exec.Command("node", args...)
	cmd.Env = append(os.Environ(), env...)
	cmd.Stdout, cmd.Stderr = log, os.Stderr
	must.OK(t, cmd.Start())

	exited := make(chan struct{})
	go func() {
		cmd.Wait()
		close(exited)
	}()
	stop = func() {
		cmd.Process.Signal(syscall.SIGINT)
		<-exited
	}
	t.Cleanup(stop)

	wait.Until(t.Context(), 50*time.Millisecond, func() bool {
		output, err := os.ReadFile(log.Name())
		must.OK(t, err)
		select {
		case <-exited:
			t.Fatalf("the chat has exited: %s", output)
		default:
		}
		_, site, _ = strings.Cut(string(output), "The chat is at ")
		return strings.HasSuffix(site, "\n")
	})
	return strings.TrimSpace(site), stop
}

// chatUser is a browser that shows the chat.
type chatUser struct {
	*browser
	address atomic.Value // of the node that has accepted the last subscription
	tokens  atomic.Int64 // how many the page has got
}

func startChatUser(t *testing.T, site string) *chatUser {
	u := &chatUser{browser: startBrowser(t, site, "http://127.0.0.1:", "https://127.0.0.1:")}
	u.briefAudits = true
	go u.EachEvent(func(e *proto.NetworkResponseReceived) {
		target, err := url.Parse(e.Response.URL)
		switch {
		case err != nil || e.Response.Status != 200:
		case target.Path == "/api/token":
			u.tokens.Add(1)
		case target.Query().Has("report_live"):
			u.address.Store(target.Host)
		}
	})()

	// A test that polls could miss a status.
	u.MustEvalOnNewDocument(`
		window.confirm = () => true;
		window.statuses = new Set();
		new MutationObserver(() => statuses.add(document.querySelector("#status")?.textContent))
			.observe(document, {subtree: true, childList: true});`)
	return u
}

// load opens a path of the chat anew.
func (u *chatUser) load(path string) {
	u.until("the page", func() bool {
		must.OK(u.t, u.navigate("about:blank"))
		err := u.navigate(u.site + path)
		return !u.networkChanged.Swap(false) && err == nil
	})
}

// node returns the node that the page reads from.
func (u *chatUser) node(c *cluster) *procs.Node {
	u.see("#status", "Live")
	return c.Nodes[slices.IndexFunc(c.Nodes, func(n *procs.Node) bool { return n.HTTP == u.address.Load() })]
}

// write waits until the last message is sent, and types a new one.
func (u *chatUser) write(text string) {
	u.t.Helper()
	u.control("Send")
	u.until("an empty draft", func() bool { return u.draft() == "" })
	u.fill("Message", text)
}

func (u *chatUser) say(text string) {
	u.t.Helper()
	u.write(text)
	u.press(input.Enter)
}

func (u *chatUser) draft() string {
	return u.MustEval(`(s) => document.querySelector(s).value`, openConversation+"input").Str()
}

// seeMessages waits until the open conversation has exactly these messages, each as "author: text".
func (u *chatUser) seeMessages(want ...string) {
	u.t.Helper()
	u.until(fmt.Sprintf("the list of %d messages up to %q", len(want), want[len(want)-1]), func() bool {
		var got []string
		must.OK(u.t, u.MustEval(`(s) => [...document.querySelectorAll(s)].map(
			(a) => a.querySelector("b").textContent + ": " + a.querySelector("p").textContent)`,
			openConversation+"article").Unmarshal(&got))
		return slices.Equal(got, want)
	})
}

// seeOnScreen waits until the page is scrolled to a message.
func (u *chatUser) seeOnScreen(text string) {
	u.t.Helper()
	u.until(fmt.Sprintf("%q on the screen", text), func() bool {
		return u.MustEval(`(text) => {
			const p = [...document.querySelectorAll("article p")].find((p) => p.textContent === text);
			const {x, y} = p.getBoundingClientRect();
			return document.elementFromPoint(x + 5, y + 5) === p;
		}`, text).Bool()
	})
}

// seeNoTrace waits until the page is live, and has none of the texts, even in a hidden element.
func (u *chatUser) seeNoTrace(texts ...string) {
	u.t.Helper()
	u.until(fmt.Sprintf("a live page without %q", texts), func() bool {
		return u.MustEval(`(texts) => document.querySelector("#status").textContent === "Live" &&
			!texts.some((text) => document.body.textContent.includes(text))`, texts).Bool()
	})
}

// erase erases the open conversation. The backend gives up during an election, and the user then tries again.
func (u *chatUser) erase(title string) {
	u.t.Helper()
	u.see(openConversation+"h2", title)
	u.click("Erase")
	u.until("the erasure", func() bool {
		u.MustEval(`(s) => document.querySelector(s)?.click()`, "section:has(.problem:not(:empty)) .erase")
		return !u.has("nav", title)
	})
}

// dispatch tells the page that it is left or revisited, while the test can still see it. TestPublicSite uses links.
func (u *chatUser) dispatch(event string) {
	u.MustEval(`(event) => dispatchEvent(new PageTransitionEvent(event, {persisted: true}))`, event)
}

// try evaluates a call as a user can in the developer tools, with the variables client and callBackend. It returns
// "ok", "denied" or another error.
func (u *chatUser) try(call string) string {
	return u.MustEval(strings.ReplaceAll(`async () => {
		const {DeniedError, dial} = await import("/chorale/index.js");
		const {callBackend} = await import("/backend.js");
		const {nodes} = await callBackend("GET", "session");
		const client = dial(nodes, {token: async () => (await callBackend("POST", "token")).token});
		return CALL.then(() => "ok", (error) => error.code === "DENIED" || (error instanceof DeniedError && !error.code)
			? "denied" : String(error));
	}`, "CALL", call)).Str()
}
