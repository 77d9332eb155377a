package browsertest

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"chorale/api"
	"chorale/client"
	"chorale/client/typescript"
	"chorale/internal/must"
	"chorale/jepsen/procs/procstest"

	"github.com/go-rod/rod"
)

const (
	clientReadme = "../../../../client/typescript/README.md"
	publicProxy  = "../../../../deploy/proxy/public.conf"
)

// publicSite is a browser that shows the page from the README of the TypeScript client, behind nginx.
type publicSite struct {
	*browser
	cluster *cluster
	origin  string   // of the proxy that the current step uses
	lobby   []string // all messages of the page's topic
}

// TestPublicSite uses the README's page as a visitor does: with links, the back button and several tabs.
func TestPublicSite(t *testing.T) {
	requireChat(t)
	s := &publicSite{cluster: startEmptyCluster(t)}
	application := startApplication(t, s.cluster)
	edits := []string{"http://127.0.0.1:3000", application}
	http2 := procstest.StartProxy(t, s.cluster.Cluster, publicProxy, edits...)
	http1 := procstest.StartProxy(t, s.cluster.Cluster, publicProxy, append(edits, " http2", "")...)

	s.browser = startBrowser(t, http2, http1)
	s.origin = http2
	s.step(t, "links", func(*testing.T) { s.followLinks(20) })
	s.step(t, "back button", s.goBack)
	s.step(t, "tabs", s.openTabs)

	s.origin = http1
	s.step(t, "links without HTTP2", func(*testing.T) { s.followLinks(8) })
	s.step(t, "too many subscriptions without HTTP2", s.useAllConnections)
}

// startApplication serves the README's page at all paths, with the client and read-only tokens. It returns its URL.
func startApplication(t *testing.T, c *cluster) string {
	readme, err := os.ReadFile(clientReadme)
	must.OK(t, err)
	page := regexp.MustCompile("(?s)```html\n(.*?)```").FindSubmatch(readme)
	if page == nil {
		t.Fatal("the README has no page")
	}
	dist := filepath.Join(typescript.NewProject(t), "node_modules/chorale/dist")

	options, err := c.Nodes[0].ClientOptions()
	must.OK(t, err)
	_, options.Token, err = c.CreateToken(t.Context(), "chat/**")
	must.OK(t, err)
	issuer, err := client.Dial([]string{c.Nodes[0].API}, options)
	must.OK(t, err)
	t.Cleanup(func() { issuer.Close() })

	mux := http.NewServeMux()
	mux.HandleFunc("GET /", func(w http.ResponseWriter, _ *http.Request) { w.Write(page[1]) })
	mux.Handle("GET /chorale/", http.StripPrefix("/chorale", http.FileServer(http.Dir(dist))))
	mux.HandleFunc("POST /token", func(w http.ResponseWriter, r *http.Request) {
		issued, err := issuer.IssueUserToken(r.Context(), "alice", client.UserTokenOptions{Subscribe: []string{"chat/lobby"}})
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadGateway)
			return
		}
		fmt.Fprint(w, issued.Token)
	})

	server := httptest.NewServer(mux)
	t.Cleanup(server.Close)
	return server.URL
}

// followLinks checks that each page is live, and that those that were left keep no subscription.
func (s *publicSite) followLinks(count int) {
	for i := range count + 1 {
		url := fmt.Sprintf("%s/page%d", s.origin, i)
		s.MustEval(`(href) => {
			window.wasLeft = true;
			setTimeout(() => Object.assign(document.createElement("a"), {href}).click());
		}`, url)
		awaitPage(s.browser, url)
		s.expectLive(s.browser)
	}
	s.expectSubscriptions(1)
}

// goBack checks that a page from the browser's cache gets what it has missed, and nothing twice.
func (s *publicSite) goBack(t *testing.T) {
	cached := 0
	for i := 19; i >= 17; i-- {
		s.MustEval(`() => { setTimeout(() => history.back()); }`)
		awaitPage(s.browser, fmt.Sprintf("%s/page%d", s.origin, i))
		s.expectLive(s.browser)
		if holds(s.browser, `window.wasLeft === true`) {
			cached++
		}
	}

	s.expectSubscriptions(1)
	if cached == 0 {
		t.Error("the browser has loaded all pages anew: something keeps them out of its back/forward cache")
	}
}

func (s *publicSite) openTabs(*testing.T) {
	tabs := []*browser{s.browser}
	for len(tabs) < 8 {
		url := fmt.Sprintf("%s/tab%d", s.origin, len(tabs))
		tab := s.openTab(url, false)
		awaitPage(tab, url)
		tabs = append(tabs, tab)
	}

	s.expectLive(tabs...)
	s.expectSubscriptions(len(tabs))
}

// useAllConnections checks that the client blames the browser's limit, and not the node.
func (s *publicSite) useAllConnections(*testing.T) {
	s.MustEval(`async () => {
		const {dial} = await import("/chorale/index.js");
		const token = await (await fetch("/token", {method: "POST"})).text();
		const client = dial(location.origin, {token, stallTimeoutMs: 1700, onWait: (wait) => window.wait = wait});
		for (let i = 0; i < 6; i++) {
			client.subscribe("chat/lobby").then(async (subscription) => { for await (const _ of subscription); });
		}
	}`)
	s.until("the advice to use HTTP/2", func() bool {
		return holds(s.browser, `window.wait?.reason === "connections" && wait.error.message.includes("HTTP/2")`)
	})
}

// awaitPage waits until a tab shows the page at a URL, and has caught up once.
func awaitPage(tab *browser, url string) {
	tab.t.Helper()
	tab.until("a live page at "+url, func() bool {
		if tab.networkChanged.Swap(false) {
			tab.t.Log("the network has changed: loading the page again:", tab.Navigate(url))
		}
		return holds(tab, fmt.Sprintf(`location.href === %q && document.querySelector("#status").textContent === ""`, url))
	})
}

// expectLive publishes a message, and waits until the tabs show all messages once, in order.
func (s *publicSite) expectLive(tabs ...*browser) {
	s.t.Helper()
	text := fmt.Sprint("message ", len(s.lobby))
	s.lobby = append(s.lobby, text)
	s.cluster.send(s.t, "chat/lobby", text)
	must.OK(s.t, s.cluster.publisher.Flush(s.t.Context()))

	const shown = `Array.from(document.querySelectorAll("li"), (item) => item.textContent).join()`
	showsAll := fmt.Sprintf("%s === %q", shown, strings.Join(s.lobby, ","))
	for _, tab := range tabs {
		tab.until(fmt.Sprintf("all messages up to %q, each once", text), func() bool { return holds(tab, showsAll) })
	}
}

func (s *publicSite) expectSubscriptions(want int) {
	s.t.Helper()
	admin := api.NewAdminClient(s.cluster.client.Conn())

	var list *api.ListSubscriptionsResponse
	var err error
	defer func() {
		if err != nil || len(list.GetSubscriptions()) != want {
			s.t.Logf("the last list of subscriptions: %v (error: %v)", list, err)
		}
	}()
	s.until(fmt.Sprintf("a list of %d subscriptions", want), func() bool {
		list, err = admin.ListSubscriptions(s.t.Context(), &api.ListSubscriptionsRequest{})
		return err == nil && len(list.Subscriptions) == want
	})
}

// holds reports whether an expression is true in a tab. It is false while the tab changes its page.
func holds(tab *browser, expression string) (isTrue bool) {
	tab.t.Helper()
	tab.within("the value of "+expression, func(page *rod.Page) {
		result, err := page.Eval("() => " + expression)
		isTrue = err == nil && result.Value.Bool()
	})
	return isTrue
}
