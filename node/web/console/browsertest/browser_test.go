package browsertest

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/internal/wait"

	"github.com/go-rod/rod"
	"github.com/go-rod/rod/lib/input"
	"github.com/go-rod/rod/lib/launcher"
	"github.com/go-rod/rod/lib/proto"
)

// browser is a tab of Chromium. Its methods report to the test t.
type browser struct {
	*rod.Page
	t      testing.TB
	site   string   // the address of the console
	others []string // the other sites that a page may call
	axe    string   // the source of axe-core

	briefAudits bool // audit only the dark theme on a phone, and the light one on a desktop, as -short does

	networkChanged atomic.Bool // Chromium has dropped a request, because a network interface has appeared or gone
	requests       requests

	mistakes *notes // of all tabs: exceptions, violations of the content security policy, and requests to other hosts
}

// notes passes texts from the handlers of the browser's events to the test.
type notes struct {
	mu    sync.Mutex
	texts []string
}

func (n *notes) add(text string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.texts = append(n.texts, text)
}

// take returns the texts since the last call.
func (n *notes) take() (texts []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	texts, n.texts = n.texts, nil
	return texts
}

// requests follows the requests of a tab, to explain a wait that fails. A page whose script doesn't load has no
// exception to show.
type requests struct {
	mu      sync.Mutex
	pending map[proto.NetworkRequestID]string // the URLs
	failed  []string
}

func (r *requests) begin(id proto.NetworkRequestID, url string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pending[id] = fmt.Sprintf("%s %.200s", time.Now().Format(time.TimeOnly), url)
}

func (r *requests) fail(id proto.NetworkRequestID, reason string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failed = append(r.failed, r.pending[id]+": "+reason)
}

func (r *requests) end(id proto.NetworkRequestID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.pending, id)
}

// describe lists the newest requests that have failed or are still open, each with the time of its start.
func (r *requests) describe() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	newest := func(all []string) string { return strings.Join(all[max(0, len(all)-10):], "\n\t") }
	return fmt.Sprintf("Failed requests:\n\t%s\nOpen requests:\n\t%s",
		newest(r.failed), newest(slices.Sorted(maps.Values(r.pending))))
}

// startBrowser starts a browser that may call only the console and the other sites.
func startBrowser(t testing.TB, site string, others ...string) *browser {
	path, err := exec.LookPath("chromium")
	must.OK(t, err)
	isRoot := os.Geteuid() == 0 // Chromium refuses to start as root with its sandbox
	l := launcher.New().Bin(path).Leakless(false).NoSandbox(isRoot).UserDataDir(t.TempDir()).
		Set("ignore-certificate-errors").
		Set("no-proxy-server").Set("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost").
		Set("hide-scrollbars")
	control, err := l.Launch()
	must.OK(t, err)
	chromium := rod.New().ControlURL(control).MustConnect()
	t.Cleanup(func() { chromium.Close(); l.Cleanup() })
	b := &browser{Page: chromium.MustPage(), t: t, site: site, others: others, mistakes: new(notes)}
	b.watch()
	b.loadAxe(control)
	b.MustSetViewport(1400, 900, 1, false)
	return b
}

// openTab loads an address in another tab, which is closed after the step. Only one tab of a window is visible.
func (b *browser) openTab(address string, inNewWindow bool) *browser {
	b.t.Helper()
	page, err := b.Browser().Page(proto.TargetCreateTarget{NewWindow: inNewWindow})
	must.OK(b.t, err)
	b.t.Cleanup(func() { page.Close() })

	tab := &browser{
		Page:        page,
		t:           b.t,
		site:        b.site,
		others:      b.others,
		axe:         b.axe,
		briefAudits: true,
		mistakes:    b.mistakes,
	}
	tab.watch()
	tab.loadURL(address)
	return tab
}

// watch notes the mistakes and the requests of a tab.
func (b *browser) watch() {
	b.requests.pending = map[proto.NetworkRequestID]string{}
	go b.EachEvent(
		func(e *proto.RuntimeExceptionThrown) { b.mistakes.add(e.ExceptionDetails.Exception.Description) },
		func(e *proto.LogEntryAdded) {
			if e.Entry.Source == proto.LogLogEntrySourceSecurity {
				b.mistakes.add(e.Entry.Text)
			}
		},
		func(e *proto.NetworkRequestWillBeSent) {
			b.requests.begin(e.RequestID, e.Request.URL)
			at := func(site string) bool { return strings.HasPrefix(e.Request.URL, site) }
			if at("http") && !at(b.site) && !slices.ContainsFunc(b.others, at) {
				b.mistakes.add("request for " + e.Request.URL)
			}
		},
		func(e *proto.NetworkResponseReceived) {
			if e.Response.Status >= http.StatusBadRequest {
				b.requests.fail(e.RequestID, fmt.Sprint("status ", e.Response.Status))
			}
		},
		func(e *proto.NetworkLoadingFinished) { b.requests.end(e.RequestID) },
		func(e *proto.NetworkLoadingFailed) {
			if !e.Canceled {
				b.requests.fail(e.RequestID, e.ErrorText)
			}
			if e.ErrorText == "net::ERR_NETWORK_CHANGED" {
				b.networkChanged.Store(true)
			}
			b.requests.end(e.RequestID)
		},
	)()
}

// loadAxe gets axe-core, the accessibility checker of Chromium's developer tools. Their Lighthouse
// bundle has it as a string.
func (b *browser) loadAxe(control string) {
	u, err := url.Parse(control)
	must.OK(b.t, err)
	r, err := http.Get("http://" + u.Host + "/devtools/third_party/lighthouse/lighthouse-dt-bundle.js")
	must.OK(b.t, err)
	defer r.Body.Close()
	bundle, err := io.ReadAll(r.Body)
	must.OK(b.t, err)
	literal := regexp.MustCompile("(?s)`/\\*! axe v(?:[^`\\\\]|\\\\.)*`").Find(bundle)
	if literal == nil {
		b.t.Fatal("the developer tools of this Chromium don't have axe-core")
	}
	b.axe = b.MustEval("() => " + string(literal)).Str()
}

// takeMistakes returns the mistakes since the last call.
func (b *browser) takeMistakes() []string { return b.mistakes.take() }

// step runs a subtest. It fails if a page makes a mistake meanwhile.
func (b *browser) step(t *testing.T, name string, f func(*testing.T)) {
	t.Run(name, func(t *testing.T) {
		b.t = t
		defer func() {
			for _, mistake := range b.takeMistakes() {
				t.Error(mistake)
			}
		}()
		f(t)
	})
}

// open loads a page of the console anew. The arguments after the page are names and values of parameters.
func (b *browser) open(page string, parameters ...string) {
	q := url.Values{}
	for i := 0; i < len(parameters); i += 2 {
		q.Set(parameters[i], parameters[i+1])
	}
	b.loadURL(b.site + "#" + page + "?" + q.Encode())
}

// loadURL loads an address anew, even if only its fragment differs from the current one.
func (b *browser) loadURL(address string) {
	b.t.Helper()
	b.until("the page "+address, func() bool {
		must.OK(b.t, b.navigate("about:blank"))
		err := b.navigate(address)
		if b.networkChanged.Swap(false) {
			b.t.Log("the network has changed: loading the page again")
			return false
		}
		must.OK(b.t, err)
		return true
	})
}

// navigate goes to an address, and waits for the load event. It returns the browser's error, such as a refusal.
func (b *browser) navigate(address string) (err error) {
	b.t.Helper()
	b.within("the load event of "+address, func(page *rod.Page) {
		err = page.Navigate(address)
		err = cmp.Or(err, page.WaitLoad())
	})
	return err
}

// leave does something that loads another page, and waits for that page.
func (b *browser) leave(act func()) {
	b.t.Helper()
	b.within("the next page", func(page *rod.Page) {
		loaded := page.MustWaitNavigation()
		act()
		loaded()
	})
}

// within limits the calls that f makes on its page. Without a limit, rod waits until the timeout of the whole suite.
func (b *browser) within(what string, f func(*rod.Page)) {
	b.t.Helper()
	page := b.Timeout(*patience)
	defer page.CancelTimeout()

	f(page)
	if page.GetContext().Err() != nil {
		b.giveUp(what)
	}
}

func (b *browser) until(what string, done func() bool) {
	b.t.Helper()
	defer b.logSlow(what, time.Now())
	ctx, cancel := context.WithTimeout(b.t.Context(), *patience)
	defer cancel()
	if !wait.Until(ctx, 50*time.Millisecond, done) {
		b.giveUp(what)
	}
}

func (b *browser) giveUp(what string) {
	b.t.Helper()
	b.t.Fatalf("timed out after %v while waiting for %s\n%s\n%s", *patience, what, b.describe(), b.requests.describe())
}

// describe says what a tab shows. It also returns if the tab hangs.
func (b *browser) describe() string {
	impatient := b.Timeout(10 * time.Second)
	defer impatient.CancelTimeout()

	result, err := impatient.Eval(`() => location.href + " (" + document.readyState + "): " + document.body?.innerText`)
	if err != nil {
		return fmt.Sprint("The tab doesn't answer: ", err)
	}
	return fmt.Sprintf("The tab shows %.3000s", strings.Join(strings.Fields(result.Value.Str()), " "))
}

// logSlow shows where the time of a run goes.
func (b *browser) logSlow(what string, start time.Time) {
	b.t.Helper()
	if time.Since(start) > 2*time.Second {
		b.t.Logf("%.0f s for %s", time.Since(start).Seconds(), what)
	}
}

// text returns the visible text of the first element that a selector matches, with single spaces.
func (b *browser) text(selector string) string {
	return strings.Join(strings.Fields(b.MustEval(`(s) => document.querySelector(s)?.innerText ?? ""`, selector).Str()),
		" ")
}

// has reports whether an element has a text. "..." stands for anything.
func (b *browser) has(selector, text string) bool {
	return regexp.MustCompile(strings.ReplaceAll(regexp.QuoteMeta(text), `\.\.\.`, ".*")).MatchString(b.text(selector))
}

// see waits until an element has a text.
func (b *browser) see(selector, text string) {
	b.t.Helper()
	b.until(fmt.Sprintf("%q in %s", text, selector), func() bool { return b.has(selector, text) })
}

// control waits for an enabled control whose label begins with a text.
func (b *browser) control(label string) (e *rod.Element) {
	b.t.Helper()
	b.until("the control "+label, func() bool {
		e, _ = b.Sleeper(rod.NotFoundSleeper).ElementByJS(rod.Eval(`(label) =>
			[...(document.querySelector("dialog") ?? document).querySelectorAll("a, summary, :enabled")].find((e) =>
				e.checkVisibility() && (e.ariaLabel ?? e.labels?.[0]?.innerText ?? e.innerText).startsWith(label)) ?? null`, label))
		return e != nil
	})
	return e
}

func (b *browser) click(label string) {
	b.t.Helper()
	// A refresh can replace or disable the control, and then rod would wait for it forever.
	b.until("a click on "+label, func() bool {
		e := b.control(label)
		impatient := e.Timeout(5 * time.Second)
		defer impatient.CancelTimeout()
		if impatient.Hover() != nil || !e.MustEval(`() => this.matches(":hover:not(:disabled)")`).Bool() {
			return false
		}
		must.OK(b.t, b.Mouse.Click(proto.InputMouseButtonLeft, 1))
		return true
	})
}

// ask opens a dialog until it has a text. A dialog doesn't refresh, and a slow node can miss the call that fills it.
func (b *browser) ask(label, text string) {
	b.t.Helper()
	b.until(fmt.Sprintf("%q in the dialog", text), func() bool {
		b.click(label)
		b.until("the consequences", func() bool { return b.MustHas("dialog :is(ul, .notice)") })
		if b.has("dialog", text) {
			return true
		}
		b.t.Logf("the dialog says: %s", b.text("dialog"))
		b.click("Cancel")
		return false
	})
}

func (b *browser) fill(label, text string) {
	b.t.Helper()
	b.control(label).MustSelectAllText().MustInput(text)
}

func (b *browser) press(keys ...input.Key) { must.OK(b.t, b.Keyboard.Type(keys...)) }

// tabTo presses Tab until a control has the focus, and checks that the focus is visible.
func (b *browser) tabTo(label string) {
	b.t.Helper()
	target := b.control(label)
	for range 300 {
		if target.MustEval(`() => this === document.activeElement && getComputedStyle(this).outlineStyle !== "none"`).Bool() {
			return
		}
		b.press(input.Tab)
	}
	b.t.Fatalf("Tab doesn't reach %s", label)
}

// findings returns the violations that axe-core finds. The method audit loads it into the page.
func (b *browser) findings() (out []string) {
	must.OK(b.t, b.MustEval(`async () => (await axe.run({ preload: false, resultTypes: ["violations"] })).violations.map(
		(v) => v.help + ": " + v.nodes[0].html + " " + v.nodes[0].failureSummary)`).Unmarshal(&out))
	return out
}

// setView sets the width and the theme, and waits until the page fits.
func (b *browser) setView(width int, theme string) {
	b.t.Helper()
	b.MustSetViewport(width, 900, 1, false)
	must.OK(b.t, proto.EmulationSetEmulatedMedia{
		Features: []*proto.EmulationMediaFeature{{Name: "prefers-color-scheme", Value: theme}},
	}.Call(b))
	b.until("a page without a horizontal scrollbar", func() bool {
		return b.MustEval(`() => document.documentElement.scrollWidth <= innerWidth`).Bool()
	})
}

// audit checks the page on a desktop and a phone, in both themes: axe-core must find nothing, and
// nothing may stick out.
func (b *browser) audit(name string) {
	b.t.Helper()
	defer b.logSlow("the audit of "+name, time.Now())
	_, err := proto.RuntimeEvaluate{Expression: b.axe}.Call(b)
	must.OK(b.t, err)
	for _, width := range []int{400, 1400} {
		for _, theme := range []string{"dark", "light"} {
			if (b.briefAudits || testing.Short()) && (width == 400) != (theme == "dark") {
				continue
			}
			b.setView(width, theme)
			view := fmt.Sprintf("%s-%d-%s", name, width, theme)
			for _, finding := range b.findings() {
				b.t.Errorf("%s: %s", view, finding)
			}
			if *screenshots != "" {
				must.OK(b.t, os.WriteFile(filepath.Join(*screenshots, view+".png"), b.MustScreenshotFullPage(), 0o644))
			}
		}
	}
}
