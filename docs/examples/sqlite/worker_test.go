// Package sqlite tests worker.py.
package sqlite

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/installed"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/internal/wait"
	"chorale/node/choraletest"
)

const group, slots = "bank/balances", 4

// bank is a cluster and a database.
type bank struct {
	t         *testing.T
	ctx       context.Context
	cluster   *choraletest.Cluster
	publisher *client.Publisher
	file      string
	want      map[string]int // the balances
}

func newBank(t *testing.T) *bank {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	installed.Python(t)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	b := &bank{
		t: t, ctx: ctx, cluster: choraletest.Start(t), file: filepath.Join(t.TempDir(), "bank.db"), want: map[string]int{},
	}
	var err error
	b.publisher, err = b.cluster.Client().Publisher(client.PublisherOptions{})
	must.OK(t, err)
	return b
}

func (b *bank) worker() *exec.Cmd {
	cmd := exec.CommandContext(b.ctx, "python3", "-B", "worker.py", b.file, b.cluster.HTTPAddresses()[0])
	cmd.Env = slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	cmd.Env = append(cmd.Env, "PYTHONPATH=../../../client/python")
	b.t.Cleanup(func() { cmd.Wait() }) // the end of the test's context kills it
	return cmd
}

func (b *bank) start() *exec.Cmd {
	cmd := b.worker()
	cmd.Stderr = os.Stderr
	must.OK(b.t, cmd.Start())
	return cmd
}

func (b *bank) pay(count int) {
	for i := range count {
		account := fmt.Sprint("account", i%10)
		b.want[account] += i + 1
		b.publisher.Publish(b.ctx, client.Message{Topic: "bank/payments/" + account, Payload: []byte(strconv.Itoa(i + 1))})
	}
	must.OK(b.t, b.publisher.Flush(b.ctx))
}

// query runs a statement, and returns the second column of its rows by the first.
func (b *bank) query(statement string) (rows map[string]int) {
	const script = `import json, sqlite3, sys
print(json.dumps(dict(sqlite3.connect(sys.argv[1], timeout=300, isolation_level=None).execute(sys.argv[2]))))`
	out, err := exec.CommandContext(b.ctx, "python3", "-c", script, b.file, statement).CombinedOutput()
	if err != nil || json.Unmarshal(out, &rows) != nil {
		b.t.Fatalf("%s: %v: %s", statement, err, out)
	}
	return rows
}

// committed returns the position of each slot. It is zero if the group doesn't exist yet.
func (b *bank) committed() (seqs [slots]uint64) {
	g, _ := b.cluster.Client().Group(b.ctx, group, client.DescribeOptions{})
	for i, s := range g.Slots {
		seqs[i] = s.Position.Seq()
	}
	return seqs
}

func (b *bank) catchUp() {
	b.t.Helper()
	var last [slots]uint64
	for account := range b.want {
		m, err := b.cluster.Client().Get(b.ctx, "bank/payments/"+account, client.GetOptions{})
		must.OK(b.t, err)
		slot := topic.SlotOf(m.Topic, slots, 0)
		last[slot] = max(last[slot], m.Seq)
	}
	b.until("all payments are committed", func() bool { return b.committed() == last })
}

func (b *bank) until(what string, done func() bool) {
	b.t.Helper()
	if !wait.Until(b.ctx, 5*time.Millisecond, done) {
		b.t.Fatal("timeout: ", what)
	}
}

func (b *bank) checkBalances() {
	b.t.Helper()
	if got := b.query("SELECT * FROM balances"); !maps.Equal(got, b.want) {
		b.t.Fatalf("the balances are %v, want %v", got, b.want)
	}
}

func TestWorker(t *testing.T) {
	b := newBank(t)
	b.publisher.Publish(b.ctx, client.Message{Topic: "bank/payments/account0", Payload: []byte("a lot")})
	for range 3 { // each worker is killed as soon as it has committed something
		b.pay(100)
		before := b.committed()
		w := b.start()
		b.until("a commit", func() bool { return b.committed() != before })
		must.OK(t, w.Process.Kill())
	}
	workers := []*exec.Cmd{b.start(), b.start()}
	b.catchUp()
	b.checkBalances()
	if m, err := b.cluster.Client().Get(b.ctx, "bank/rejected", client.GetOptions{}); err != nil || m.Prev != 0 {
		t.Errorf("want one rejected payment, got %+v, %v", m, err)
	}

	// This is the worst case of a crash: everything is in the database, and nothing is committed.
	_, err := b.cluster.Client().SeekGroup(b.ctx, group, client.Start{})
	must.OK(t, err)
	b.catchUp()
	b.checkBalances()
	b.until("both workers have joined", func() bool {
		g, err := b.cluster.Client().Group(b.ctx, group, client.DescribeOptions{})
		return err == nil && len(g.Members) == len(workers)
	})
	for _, w := range workers {
		must.OK(t, w.Process.Signal(syscall.SIGTERM))
		must.OK(t, w.Wait())
	}

	// A worker must not write if the database has seen a newer lease.
	b.query("UPDATE handled SET lease = lease + 1000000")
	b.publisher.Publish(b.ctx, client.Message{Topic: "bank/payments/account0", Payload: []byte("1")})
	w := b.worker()
	stderr, err := w.StderrPipe()
	must.OK(t, err)
	must.OK(t, w.Start())
	for lines := bufio.NewScanner(stderr); !strings.HasPrefix(lines.Text(), "RuntimeError: another worker"); {
		if !lines.Scan() {
			t.Fatal("the worker didn't notice the newer lease")
		}
	}
	b.checkBalances()
}
