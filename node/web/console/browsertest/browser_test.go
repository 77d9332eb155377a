package browsertest

import (
	"context"
	"fmt"
	"io"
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
	t    testing.TB
	site string // the address of the console
	axe  string // the source of axe-core

	briefAudits bool // audit only the dark theme on a phone, and the light one on a desktop, as -short does

	networkChanged atomic.Bool // Chromium has dropped a request, because a network interface has appeared or gone

	mu       sync.Mutex
	mistakes []string // exceptions, violations of the content security policy, and requests to other hosts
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
	b := &browser{Page: chromium.MustPage(), t: t, site: site}
	note := func(bad bool, text string) {
		b.mu.Lock()
		defer b.mu.Unlock()
		if bad {
			b.mistakes = append(b.mistakes, text)
		}
	}
	go b.EachEvent(
		func(e *proto.RuntimeExceptionThrown) { note(true, e.ExceptionDetails.Exception.Description) },
		func(e *proto.LogEntryAdded) { note(e.Entry.Source == proto.LogLogEntrySourceSecurity, e.Entry.Text) },
		func(e *proto.NetworkLoadingFailed) {
			if e.ErrorText == "net::ERR_NETWORK_CHANGED" {
				b.networkChanged.Store(true)
			}
		},
		func(e *proto.NetworkRequestWillBeSent) {
			at := func(site string) bool { return strings.HasPrefix(e.Request.URL, site) }
			note(at("http") && !at(site) && !slices.ContainsFunc(others, at),
				"request for "+e.Request.URL)
		},
	)()
	b.loadAxe(control)
	b.MustSetViewport(1400, 900, 1, false)
	return b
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
func (b *browser) takeMistakes() (out []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	out, b.mistakes = b.mistakes, nil
	return out
}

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
	b.until("the page "+page, func() bool {
		err := b.MustNavigate("about:blank").Navigate(b.site + "#" + page + "?" + q.Encode())
		b.MustWaitLoad()
		if b.networkChanged.Swap(false) {
			b.t.Log("the network has changed: loading the page again")
			return false
		}
		must.OK(b.t, err)
		return true
	})
}

func (b *browser) until(what string, done func() bool) {
	b.t.Helper()
	defer b.logSlow(what, time.Now())
	ctx, cancel := context.WithTimeout(b.t.Context(), *patience)
	defer cancel()
	if !wait.Until(ctx, 50*time.Millisecond, done) {
		b.t.Fatalf("%s never came. The page says:\n%.3000s", what, b.text("body"))
	}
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
