package client

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// waitLog is what OnWait was told, with the addresses of the fake nodes cut short.
type waitLog struct {
	mu    sync.Mutex
	lines []string
	errs  []error
}

func (l *waitLog) hear(w Wait) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, strings.ReplaceAll(w.String(), "passthrough:///", ""))
	if w.Err != nil {
		l.errs = append(l.errs, w.Err)
	}
}

// take returns what was told since the last time.
func (l *waitLog) take(t *testing.T) (lines []string) {
	t.Helper()
	synctest.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, err := range l.errs {
		if !errors.Is(err, ErrUnavailable) {
			t.Errorf("%v does not say what kind it is", err)
		}
	}
	lines, l.lines, l.errs = l.lines, nil, nil
	return lines
}

// want checks that the new reports start with these prefixes.
func (l *waitLog) want(t *testing.T, lines ...string) {
	t.Helper()
	if got := l.take(t); !slices.EqualFunc(got, lines, strings.HasPrefix) {
		t.Errorf("told\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(lines, "\n"))
	}
}

// wantMinute checks that the number of reports matches a wait of one minute.
func (l *waitLog) wantMinute(t *testing.T) {
	t.Helper()
	if got := l.take(t); len(got) < 60/5-4 || len(got) > 60/5+3 {
		t.Errorf("%d lines in a minute:\n%s", len(got), strings.Join(got, "\n"))
	}
}

// trouble is a node failure and the report that OnWait must get for it.
type trouble struct {
	name       string
	begin, end func(n *fakeNode)
	told       string
	// It concerns publishers alone, or subscriptions alone.
	publish, subscribe bool
}

func troubles() (list []trouble, onFrame func(*api.SubscribeResponse) error) {
	unavailable := func(text string) error { return status.Error(codes.Unavailable, text) }
	judge := func(v verdict) func(n *fakeNode) {
		return func(n *fakeNode) { n.misbehave(func() verdict { return v }) }
	}
	var hook atomic.Pointer[func(*api.SubscribeResponse) error]
	frames := func(f func(m *api.SubscribeResponse) error) func(n *fakeNode) {
		return func(n *fakeNode) { n.stop(); hook.Store(&f); n.start() }
	}
	onFrame = func(m *api.SubscribeResponse) error {
		if f := hook.Load(); f != nil && *f != nil {
			return (*f)(m)
		}
		return nil
	}
	list = []trouble{
		{name: "refused", begin: (*fakeNode).stop, end: (*fakeNode).start, told: "waiting: node0: connection refused"},
		{name: "busy", publish: true, begin: judge(busy), end: judge(take), told: "waiting: node0: busy"},
		{name: "unknown", publish: true, begin: judge(unknown), end: judge(take), told: "waiting: node0: unknown"},
		{name: "cut", publish: true, begin: judge(cutBefore), end: judge(take), told: "waiting: node0: cut"},
		{name: "mute", publish: true, begin: judge(mute), end: judge(take), told: "waiting for 1s: node0: no answer in time"},
		{
			name: "not ready", subscribe: true, told: "waiting: node0: this node is not ready: no leader",
			begin: frames(func(*api.SubscribeResponse) error { return unavailable("this node is not ready: no leader") }),
			end:   frames(nil),
		}, {
			name: "a file is missing", subscribe: true, told: "waiting: node0: file 7 is not here",
			begin: frames(func(m *api.SubscribeResponse) error {
				if m.Opened != nil {
					return nil
				}
				return unavailable("unavailable: file 7 is not here")
			}),
			end: frames(nil),
		}, {
			name: "silent", subscribe: true, told: "waiting for 3s: node0: no answer in time",
			begin: frames(func(*api.SubscribeResponse) error { return errMute }),
			end:   frames(nil),
		},
	}
	return list, onFrame
}

// TestAWaitingSubscriptionTells: OnWait hears why a subscription waits, at the start and later, and when it
// continues.
func TestAWaitingSubscriptionTells(t *testing.T) {
	kinds, onFrame := troubles()
	for _, kind := range kinds {
		if kind.publish {
			continue
		}
		inBubble(t, kind.name, func(t *testing.T) {
			c, log := newCluster(t, 0), new(waitLog)
			n := &fakeNode{cluster: c, name: "node0", onFrame: onFrame}
			n.start()
			t.Cleanup(n.stop)
			c.nodes = append(c.nodes, n)
			c.fill(10)
			client := c.dial(t, Options{StallAfter: 300 * time.Millisecond})
			ends := func() { time.AfterFunc(8*time.Second, func() { kind.end(n) }) }
			next := func(s *Subscription, messages int) {
				for range messages {
					if _, err := s.Next(ctx); err != nil {
						t.Fatal(err)
					}
				}
			}
			kind.begin(n)
			ends()
			s := subscribe(t, client, SubscribeOptions{Filters: []string{"**"}, OnWait: log.hear})
			next(s, 10)
			lines := log.take(t)
			if last := len(lines) - 1; last < 1 || last > 2 || !strings.HasPrefix(lines[0], kind.told) ||
				!strings.HasPrefix(lines[last], "continuing after") {
				t.Errorf("at the start told %q", lines)
			}
			time.Sleep(time.Minute)
			log.want(t)

			kind.begin(n)
			ends()
			c.fill(1)
			next(s, 1)
			lines = log.take(t)
			if last := len(lines) - 1; last < 1 || last > 2 || !strings.HasPrefix(lines[last], "continuing after") {
				t.Errorf("midway told %q", lines)
			}
			kind.begin(n)
			c.fill(1)
			time.Sleep(time.Minute)
			log.wantMinute(t)
			s.Close()
			time.Sleep(time.Second)
			log.take(t)
			time.Sleep(time.Minute)
			log.want(t)
			kind.end(n)
		})
	}
}

// TestAWaitingPublisherTells is the same for a publisher. Without messages, it doesn't wait.
func TestAWaitingPublisherTells(t *testing.T) {
	kinds, _ := troubles()
	for _, kind := range kinds {
		if kind.subscribe {
			continue
		}
		inBubble(t, kind.name, func(t *testing.T) {
			c, log := newCluster(t, 1), new(waitLog)
			n := c.nodes[0]
			kind.begin(n)
			p := publisher(t, c.dial(t, Options{StallAfter: 100 * time.Millisecond}),
				PublisherOptions{OnWait: log.hear, GiveUpAfter: 10 * time.Minute})
			publish := func() *Result { return p.Publish(ctx, Message{Topic: "a"}) }
			time.AfterFunc(2200*time.Millisecond, func() { kind.end(n) })
			if _, err := publish().Wait(ctx); err != nil {
				t.Fatal(err)
			}
			lines := log.take(t)
			if last := len(lines) - 1; last < 1 || last > 2 || !strings.HasPrefix(lines[0], kind.told) ||
				!strings.HasPrefix(lines[last], "continuing after") {
				t.Errorf("at the start told %q", lines)
			}

			kind.begin(n) // with nothing to send
			time.Sleep(time.Minute)
			log.want(t)

			r := publish()
			time.Sleep(time.Minute)
			log.wantMinute(t)
			time.Sleep(2 * time.Second) // the wait begins with the first failure
			kind.end(n)
			if _, err := r.Wait(ctx); err != nil {
				t.Fatal(err)
			}
			if lines := log.take(t); len(lines) == 0 || !strings.HasPrefix(lines[len(lines)-1], "continuing after 1m") {
				t.Errorf("at the end told %q", lines)
			}
			if err := p.Close(ctx); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
			log.want(t)
		})
	}
}

// TestAFailoverIsSilent: a quick failover isn't reported.
func TestAFailoverIsSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := filled(t, 3, 10), new(waitLog)
		client := c.dial(t, Options{}, "dead")
		s := subscribe(t, client, SubscribeOptions{Filters: []string{"**"}, OnWait: log.hear})
		p := publisher(t, client, PublisherOptions{OnWait: log.hear})
		for _, n := range c.nodes {
			n.stop()
			time.Sleep(time.Minute)
			n.start()
			if _, err := p.Publish(ctx, Message{Topic: "a"}).Wait(ctx); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Minute)
		}
		for range 13 {
			if _, err := s.Next(ctx); err != nil {
				t.Fatal(err)
			}
		}
		log.want(t)
		if err := p.Close(ctx); err != nil {
			t.Fatal(err)
		}
	})
}

// TestAnOpeningThatFails: the error says what Subscribe waited for, and OnWait isn't called after it.
func TestAnOpeningThatFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := new(waitLog)
		short, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		c := newCluster(t, 0).dial(t, Options{}, "dead1", "dead2")
		_, err := c.Subscribe(short, SubscribeOptions{Filters: []string{"a"}, OnWait: log.hear})
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "dead") {
			t.Fatal(err)
		}
		if lines := log.take(t); len(lines) != 1 {
			t.Errorf("told %q", lines)
		}
		time.Sleep(time.Minute)
		log.want(t)

		p := publisher(t, c, PublisherOptions{GiveUpAfter: time.Second})
		if _, err := p.Publish(ctx, Message{Topic: "a"}).Wait(ctx); err == nil ||
			!strings.Contains(err.Error(), "no node available for 1s: node passthrough:///dead") {
			t.Error(err)
		}
	})
}

// TestWaitCalls: OnWait may take its time and use the publisher; the next call waits for it.
func TestWaitCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w *waiter
		var lines []string
		calling := 0
		w = newWaiter(func(told Wait) {
			if calling++; calling > 1 {
				t.Error("two calls at a time")
			}
			time.Sleep(1500 * time.Millisecond)
			w.lastError()
			lines = append(lines, told.String())
			calling--
		})
		e := &nodeError{node: "a", text: "busy"}
		w.fail(e)
		time.Sleep(time.Second)
		go w.fail(e)
		time.Sleep(time.Second)
		w.serve("a")
		time.Sleep(time.Minute)
		if want := []string{"waiting for 1s: a: busy", "continuing after 2s: a"}; !slices.Equal(lines, want) {
			t.Errorf("told %q, want %q", lines, want)
		}
	})
}

// TestLastError checks that a recent error from a node takes precedence over a failed connection.
func TestLastError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWaiter(nil)
		for _, step := range []struct {
			err  nodeError
			want string
		}{
			{nodeError{node: "a", unreached: true}, "a"}, {nodeError{node: "b"}, "b"},
			{nodeError{node: "a", unreached: true}, "b"}, {nodeError{node: "c", unreached: true}, "c"},
		} {
			if step.err.node == "c" {
				time.Sleep(waitRepeat)
			}
			w.fail(&step.err)
			if err := w.lastError(); err == nil || !strings.Contains(err.Error(), "node "+step.want) {
				t.Errorf("after node %s: %v, want node %s", step.err.node, err, step.want)
			}
		}
		w.serve("a")
		if err := w.lastError(); err != nil {
			t.Errorf("after the wait: %v", err)
		}
	})
}

// TestWaitPrefersAnAnswer: only the node that still runs knows that there is no quorum. Its answer is the reason for
// the wait, however long the other nodes take to fail, and until it stops too.
func TestWaitPrefersAnAnswer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var told Wait
		w := newWaiter(func(wait Wait) { told = wait })
		w.fail(&nodeError{node: "b", text: "no such host", unreached: true})

		for _, step := range []struct {
			err  nodeError
			want string
		}{
			{nodeError{node: "a", text: "no quorum", answered: true}, "a: no quorum"},
			{nodeError{node: "b", text: "no such host", unreached: true}, "a: no quorum"},
			{nodeError{node: "c", text: "no answer", timedOut: true}, "a: no quorum"},
			{nodeError{node: "c", text: "starting", answered: true}, "c: starting"},
			{nodeError{node: "c", text: "refused", unreached: true}, "c: refused"},
			{nodeError{node: "b", text: "no such host", unreached: true}, "b: no such host"},
		} {
			time.Sleep(waitRepeat)
			w.fail(&step.err)
			if !strings.HasSuffix(told.String(), step.want) || w.lastError().Error() != "node "+step.want {
				t.Errorf("after %v: told %q with the last error %q, want %q", &step.err, told, w.lastError(), step.want)
			}
		}
	})
}

// TestMissingTokenReplacesAnAnswer: without a token, the client asks no node, so no node can correct its old answer.
func TestMissingTokenReplacesAnAnswer(t *testing.T) {
	w := newWaiter(func(Wait) {})
	w.fail(&nodeError{node: "a", text: "no quorum", answered: true})
	w.fail(&nodeError{text: "can't get a token", noToken: true})

	if got := w.lastError().Error(); !strings.Contains(got, "can't get a token") {
		t.Errorf("the last error is %q, want the one about the token", got)
	}
}
