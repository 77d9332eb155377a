package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/node/choraletest"
)

// The tests run both programs as processes that save all the time. A process kills itself inside its handler, after it
// has applied the message whose payload is in the variable KILL_AT.
const pythonProcess = `
import os, bank
def apply_and_kill(state, m, apply=bank.apply):
    apply(state, m)
    if m.payload.decode() == os.environ["KILL_AT"]:
        os.kill(os.getpid(), 9)
bank.apply, bank.SAVE_SECONDS = apply_and_kill, 0.001
bank.main()`

func TestMain(m *testing.M) {
	killAt, isProcess := os.LookupEnv("KILL_AT")
	if !isProcess {
		os.Exit(m.Run())
	}

	applyAndKill := func(s *state, m client.Delivery) {
		s.apply(m)
		if string(m.Payload) == killAt {
			must.Get(os.FindProcess(os.Getpid())).Kill()
			select {}
		}
	}
	c := must.Get(client.DialEnv(client.Options{ConnectTimeout: -1}))
	log.Fatal(service{client: c, saveEvery: time.Millisecond, handle: applyAndKill}.run(context.Background()))
}

func TestWeeks(t *testing.T) {
	s := &state{}
	for _, step := range []struct {
		time           string
		week, turnover int
	}{
		{"2026-12-28T00:00:00Z", 2973, 1},
		{"2027-01-04T00:59:59+01:00", 2973, 2},
		{"2027-01-04T00:00:00Z", 2974, 1},
	} {
		at := must.Get(time.Parse(time.RFC3339, step.time))
		s.apply(client.Delivery{Topic: "bank/trades/a", Time: at, Payload: []byte("1")})
		if s.Week != step.week || s.Turnover["bank/trades/a"] != step.turnover {
			t.Errorf("at %s: got %+v", step.time, s)
		}
	}
}

// TestKills kills the service again and again while trades arrive: inside its handler, and from outside.
func TestKills(t *testing.T) {
	inBothLanguages(t, func(f *fixture) {
		const rounds, perRound = 8, 50
		for round := range rounds {
			first := round * perRound
			victim, fromOutside := first+rand.IntN(perRound), round%2 == 1
			killAt := strconv.Itoa(victim)
			if fromOutside {
				killAt = "never"
			}

			p := f.start(killAt)
			p.checkFirstReport(f.want)
			go io.Copy(io.Discard, p.stdout)
			for amount := first; amount < first+perRound; amount++ {
				f.trade(fmt.Sprint("account", amount%3), amount)
				if fromOutside && amount == victim {
					p.Process.Kill()
				}
			}
			f.balance(fmt.Sprint("account", round%3), -round-1)
			p.Wait()
		}

		f.publish("bank/trades/account0", "not an amount")
		f.checkRestart()
		must.OK(f.t, os.Remove(filepath.Join(f.dir, path)))
		f.checkRestart()
	})
}

func TestRetention(t *testing.T) {
	inBothLanguages(t, func(f *fixture) {
		f.trade("alice", 1)
		f.checkRestart()

		// Replaced balances are no gap.
		replaced := f.balance("alice", 1)
		f.balance("alice", 2)
		f.remove(admin.RetentionPolicy{Filter: "bank/balances/**", KeepLast: 1}, replaced)
		f.checkRestart()

		// A lost trade of this week is one. The second start shows that the first has saved no position after the gap.
		f.remove(admin.RetentionPolicy{Filter: "bank/trades/**", MaxAge: time.Millisecond}, f.trade("alice", 2))
		for range 2 {
			p := f.start("never")
			reports := must.Get(io.ReadAll(p.stdout))
			p.Wait()
			if p.ProcessState.ExitCode() != 1 || len(reports) > 0 || !strings.Contains(p.stderr.String(), "bank/trades") {
				f.t.Fatalf("got %v, %q and %q, want an error that names the gap", p.ProcessState, reports, &p.stderr)
			}
		}
	})
}

// totals is what a program reports.
type totals struct{ Balances, Turnover map[string]int }

// fixture is a cluster, the directory of a program, and a model of its state.
type fixture struct {
	t         *testing.T
	ctx       context.Context
	admin     *admin.Admin
	publisher *client.Publisher

	command, env []string
	dir          string
	want         totals
}

func inBothLanguages(t *testing.T, test func(*fixture)) {
	t.Parallel()
	for language, command := range map[string][]string{
		"go": {must.Get(os.Executable())}, "python": {"python3", "-B", "-c", pythonProcess},
	} {
		t.Run(language, func(t *testing.T) {
			if language == "python" {
				if testing.Short() {
					t.Skip("slow: use make test-all")
				}
				installed.Python(t)
			}
			t.Parallel()
			test(newFixture(t, language, command))
		})
	}
}

func newFixture(t *testing.T, language string, command []string) *fixture {
	const patience = 3 * time.Minute
	if weekOf(time.Now().Add(patience)) != weekOf(time.Now()) {
		t.Skip("the week is about to end, and the model has only one")
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)

	cluster := choraletest.Start(t)
	address := cluster.Addresses()[0]
	env := slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	if language == "python" { // it takes the port after the one in CHORALE_ADDR
		host, port, _ := strings.Cut(cluster.HTTPAddresses()[0], ":")
		address = fmt.Sprint(host, ":", must.Get(strconv.Atoi(port))-1)
		here := must.Get(os.Getwd())
		env = append(env, "PYTHONPATH="+here+string(os.PathListSeparator)+filepath.Join(here, "../../../client/python"))
	}

	return &fixture{
		t: t, ctx: ctx, admin: admin.New(cluster.Client()),
		publisher: must.Get(cluster.Client().Publisher(client.PublisherOptions{})),
		command:   command, env: append(env, "CHORALE_ADDR="+address), dir: t.TempDir(),
		want: totals{Balances: map[string]int{}, Turnover: map[string]int{}},
	}
}

func (f *fixture) publish(topic, payload string) (seq uint64) {
	return must.Get(f.publisher.Publish(f.ctx, client.Message{Topic: topic, Payload: []byte(payload)}).Wait(f.ctx)).Seq
}

func (f *fixture) trade(account string, amount int) (seq uint64) {
	f.want.Turnover["bank/trades/"+account] += amount
	return f.publish("bank/trades/"+account, strconv.Itoa(amount))
}

func (f *fixture) balance(account string, amount int) (seq uint64) {
	f.want.Balances["bank/balances/"+account] = amount
	return f.publish("bank/balances/"+account, strconv.Itoa(amount))
}

// remove sets a policy, and waits until it has removed a message.
func (f *fixture) remove(policy admin.RetentionPolicy, seq uint64) {
	must.Get(f.admin.SetRetention(f.ctx, policy))
	f.waitUntil(func() bool {
		points := must.Get(f.admin.Retention(f.ctx)).TrimPoints
		return slices.ContainsFunc(points, func(p *api.TrimPoint) bool { return p.Filter == policy.Filter && p.Seq > seq })
	})
}

func (f *fixture) waitUntil(done func() bool) {
	wait.Until(f.ctx, 50*time.Millisecond, done)
	must.OK(f.t, f.ctx.Err())
}

// checkRestart runs the program until its first report.
func (f *fixture) checkRestart() {
	f.t.Helper()
	p := f.start("never")
	defer p.stop()
	p.checkFirstReport(f.want)
}

func (a totals) equal(b totals) bool {
	return maps.Equal(a.Balances, b.Balances) && maps.Equal(a.Turnover, b.Turnover)
}

// process is one run of a program.
type process struct {
	*exec.Cmd
	t       *testing.T
	stdout  io.Reader
	stderr  bytes.Buffer
	reports *json.Decoder
	last    totals
}

func (f *fixture) start(killAt string) *process {
	p := &process{Cmd: exec.CommandContext(f.ctx, f.command[0], f.command[1:]...), t: f.t}
	p.Dir, p.Env, p.Stderr = f.dir, append(slices.Clip(f.env), "KILL_AT="+killAt), &p.stderr
	p.stdout = must.Get(p.StdoutPipe())
	p.reports = json.NewDecoder(p.stdout)
	must.OK(f.t, p.Start())
	f.t.Cleanup(p.stop)
	return p
}

func (p *process) stop() {
	p.Process.Kill()
	p.Wait()
}

func (p *process) nextReport() totals {
	p.t.Helper()
	var next totals
	if err := p.reports.Decode(&next); err != nil {
		p.stop()
		p.t.Fatalf("the program has ended after the report %v: %v\n%s", p.last, err, &p.stderr)
	}
	p.last = next
	return next
}

// checkFirstReport expects an exact report, because a program reports only once it is live.
func (p *process) checkFirstReport(want totals) {
	p.t.Helper()
	if got := p.nextReport(); !got.equal(want) {
		p.t.Fatalf("got %v, want %v", got, want)
	}
}
