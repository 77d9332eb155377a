package openid_test

import (
	"bytes"
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/service/openid/openidtest"
)

// renewals is how many JWTs must expire during a test.
const renewals = 2

// renewLate keeps a JWT in a file, and replaces it only after it has expired. Each JWT has other groups than the one
// before, so the caller's first token changes, too. It counts the JWTs with which a message was stored in a/n.
func (c cluster) renewLate() (path string, used *atomic.Int64) {
	c.grant("both", admin.Rights{Publish: []string{"a/**"}, Subscribe: []string{"a/**"}})
	path, used = filepath.Join(c.t.TempDir(), "jwt"), new(atomic.Int64)
	ctx, groups := c.t.Context(), [][]string{{"readers", "writers"}, {"both"}}
	write := func() (ends time.Time) {
		ends = time.Now().Add(2 * time.Second).Truncate(time.Second)
		jwt := c.issuer.Sign(openidtest.Claims{"groups": groups[used.Load()%2], "exp": ends.Unix()})
		if err := errors.Join(os.WriteFile(path+".new", []byte(jwt+"\n"), 0o600), os.Rename(path+".new", path)); err != nil {
			c.t.Error(err)
		}
		return ends
	}
	var renewing sync.WaitGroup
	ends, seq := write(), uint64(0)
	renewing.Go(func() {
		for wait.Until(ctx, 50*time.Millisecond, func() bool { return time.Since(ends) > 200*time.Millisecond }) {
			if last, err := c.Client().Get(ctx, "a/n", client.GetOptions{}); err == nil && last.Seq > seq {
				seq = last.Seq
				used.Add(1)
			}
			ends = write()
		}
	})
	c.t.Cleanup(renewing.Wait)
	return path, used
}

// wantNumbers checks that the payloads count from 0 to n-1.
func wantNumbers(t *testing.T, who string, payloads [][]byte, n int) {
	t.Helper()
	for i, payload := range payloads {
		if string(payload) != strconv.Itoa(i) {
			t.Fatalf("%s: message %d is %s", who, i, payload)
		}
	}
	if len(payloads) != n {
		t.Fatalf("%s: %d messages, want %d", who, len(payloads), n)
	}
}

func TestGoClientRenewsItsJWT(t *testing.T) {
	t.Parallel()
	c := startCluster(t, openidtest.Start(t), 1)
	path, used := c.renewLate()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	app := c.Dial(client.Options{TokenSource: client.TokenFile(path)})
	s, err := app.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"a/n"}})
	must.OK(t, err)
	p, err := app.Publisher(client.PublisherOptions{})
	must.OK(t, err)
	copies, err := app.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"a/copy"}})
	must.OK(t, err)
	var consuming sync.WaitGroup
	defer func() { cancel(); consuming.Wait() }()
	consuming.Go(func() {
		o := client.ConsumeOptions{Group: client.GroupOptions{Name: "a/group", Filters: []string{"a/n"}}}
		if err := app.Consume(ctx, o, func(_ context.Context, in client.Input) ([]client.Message, error) {
			return []client.Message{{Topic: "a/copy", Payload: in.Payload}}, nil
		}); err != nil && ctx.Err() == nil {
			t.Error(err)
			cancel()
		}
	})
	producer, n := p.Producer(), 0
	wait.Until(ctx, time.Millisecond, func() bool { // if that times out, so does Flush
		p.Publish(ctx, client.Message{Topic: "a/n", Payload: []byte(strconv.Itoa(n))})
		n++
		return used.Load() > renewals
	})
	must.OK(t, p.Flush(ctx))
	if p.Producer() != producer { // the cluster would have forgotten a producer whose identity has changed
		t.Error("the publisher has a new producer")
	}
	for who, s := range map[string]*client.Subscription{"the subscription": s, "the consumer group": copies} {
		var received [][]byte
		for range n {
			m, err := s.Next(ctx)
			must.OK(t, err)
			received = append(received, bytes.Clone(m.Payload))
		}
		wantNumbers(t, who, received, n)
	}
	wantNumbers(t, "the cluster", c.readAll("a/n"), n)
}

func TestStreamsOutliveARevokedToken(t *testing.T) {
	if testing.Short() {
		t.Skip("the publisher checks its token once per second")
	}
	t.Parallel()
	c := startCluster(t, openidtest.Start(t), 1)
	ctx, operator := t.Context(), admin.New(c.Client())
	var current atomic.Value
	use := func(name string) {
		secret, err := operator.CreateToken(ctx, name, admin.TokenOptions{Rights: admin.Rights{Admin: []string{"a/**"}}})
		must.OK(t, err)
		current.Store(secret)
	}
	use("first")
	app := c.Dial(client.Options{TokenSource: func(context.Context) (string, error) {
		return current.Load().(string), nil
	}})
	s, err := app.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"a/n"}})
	must.OK(t, err)
	p, err := app.Publisher(client.PublisherOptions{})
	must.OK(t, err)
	echo := func() {
		_, err = p.Publish(ctx, client.Message{Topic: "a/n"}).Wait(ctx)
		must.OK(t, err)
		_, err = s.Next(ctx)
		must.OK(t, err)
	}
	echo()
	use("second")
	first := p.Producer()
	c.until("the publisher has changed its token", func() bool {
		echo()
		return p.Producer() != first
	})
	if _, err := operator.RevokeToken(ctx, "first"); err != nil {
		t.Fatal(err)
	}
	echo()
	if _, err := operator.RevokeToken(ctx, "second"); err != nil {
		t.Fatal(err)
	}
	c.until("the client waits for a replacement", func() bool { return errors.Is(app.StateReason(), client.ErrDenied) })
	use("third")
	must.Get(must.Get(app.Publisher(client.PublisherOptions{})).Publish(ctx, client.Message{Topic: "a/n"}).Wait(ctx))
	must.Get(s.Next(ctx))
}

func TestSourceThatNeverWorks(t *testing.T) {
	t.Parallel()
	c := startCluster(t, openidtest.Start(t), 1)
	expired := c.issuer.Sign(openidtest.Claims{"groups": "readers", "exp": 1})
	for want, source := range map[string]client.TokenSource{
		"the JWT expired at": func(context.Context) (string, error) { return expired, nil },
		"an empty token":     func(context.Context) (string, error) { return "", nil },
		"no such file":       client.TokenFile(filepath.Join(t.TempDir(), "missing")),
	} {
		app := c.Dial(client.Options{TokenSource: source, ConnectTimeout: 100 * time.Millisecond, GiveUpAfter: -1})
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()

		// Connect first. After that, ConnectTimeout only limits how long the client asks its source again, and a slow
		// machine can't make it report that no node was reached.
		c.until("a single call fails with "+want, func() bool {
			_, err := app.Get(ctx, "a/n", client.GetOptions{})
			return err != nil && strings.Contains(err.Error(), want)
		})

		_, err := app.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"a/**"}})
		if gaveUp := err != nil && ctx.Err() == nil; !gaveUp || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want the client to give up with %s", err, want)
		}
	}
}

// pythonProgram publishes numbers until its standard input ends, checks that it has received them, and prints how many.
const pythonProgram = `
import select, sys, chorale
with chorale.dial(sys.argv[1], connect_timeout=120) as client:
    subscription, publisher, n = iter(client.subscribe("a/n")), client.publisher(), 0
    while not select.select([sys.stdin], [], [], 0.005)[0]:
        publisher.publish(chorale.Message("a/n", str(n)))
        assert next(subscription).payload == str(n).encode()
        n += 1
    print(n)
`

func TestPythonClientRenewsItsJWT(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	installed.Python(t)
	t.Parallel()
	c := startCluster(t, openidtest.Start(t), 1)
	path, used := c.renewLate()
	python := exec.CommandContext(t.Context(), "python3", "-B", "-c", pythonProgram, c.HTTPAddresses()[0])
	var printed strings.Builder
	python.Dir, python.Stdout, python.Stderr = "../../../client/python", &printed, t.Output()
	python.Env = []string{"CHORALE_TOKEN_FILE=" + path}
	input, err := python.StdinPipe()
	must.OK(t, err)
	must.OK(t, python.Start())
	c.until("the JWT was renewed", func() bool { return used.Load() > renewals })
	must.OK(t, errors.Join(input.Close(), python.Wait()))
	n, err := strconv.Atoi(strings.TrimSpace(printed.String()))
	must.OK(t, err)
	wantNumbers(t, "the cluster", c.readAll("a/n"), n)
}
