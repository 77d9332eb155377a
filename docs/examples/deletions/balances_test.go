package deletions

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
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

// pythonProgram prints the new balances, or null if they must be rebuilt.
const pythonProgram = `
import json, sys, balances, chorale
address, state, position, rebuilt_at = sys.argv[1:]
state = json.loads(state)
try:
    balances.catch_up(chorale.dial(address), state, position, int(rebuilt_at))
except balances.UnknownDeletion:
    state = None
print(json.dumps(state))`

// snapshot is what a stopped program has saved.
type snapshot struct {
	position  client.Position
	rebuiltAt uint64
}

func savedBalances() map[string]string { return map[string]string{"bank/alice": "1", "bank/bob": "2"} }

// A program continues from a snapshot. It returns the new balances, or nil if they must be rebuilt.
type program func(*testing.T, *choraletest.Cluster, snapshot) map[string]string

func runGo(t *testing.T, cluster *choraletest.Cluster, s snapshot) map[string]string {
	balances := savedBalances()
	err := catchUp(t.Context(), cluster.Client(), balances, s.position, s.rebuiltAt)
	if errors.Is(err, errUnknownDeletion) {
		return nil
	}
	must.OK(t, err)
	return balances
}

func runPython(t *testing.T, cluster *choraletest.Cluster, s snapshot) (balances map[string]string) {
	state := string(must.Get(json.Marshal(savedBalances())))
	cmd := exec.CommandContext(t.Context(), "python3", "-B", "-c", pythonProgram,
		cluster.HTTPAddresses()[0], state, s.position.String(), fmt.Sprint(s.rebuiltAt))
	cmd.Env = slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	cmd.Env = append(cmd.Env, "PYTHONPATH=../../../client/python")
	cmd.Stderr = t.Output()

	out, err := cmd.Output()
	must.OK(t, err)
	must.OK(t, json.Unmarshal(out, &balances))
	return balances
}

func TestGo(t *testing.T) { testDeletions(t, runGo) }

func TestPython(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	installed.Python(t)
	testDeletions(t, runPython)
}

func testDeletions(t *testing.T, run program) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cluster := choraletest.Start(t)
	c, operator := cluster.Client(), admin.New(cluster.Client())

	for topic, balance := range savedBalances() {
		must.Get(c.Append(ctx, topic, 0, client.Message{Payload: []byte(balance)}))
	}
	sub := must.Get(c.Subscribe(ctx, client.SubscribeOptions{Filters: []string{"bank/*"}, From: client.Tip()}))
	saved := snapshot{position: sub.Position()}
	sub.Close()

	must.Get(operator.Delete(ctx, "bank/alice"))
	must.Equal(t, run(t, cluster, saved), map[string]string{"bank/bob": "2"})
	must.Get(c.Append(ctx, "bank/alice", 0, client.Message{Payload: []byte("3")}))
	must.Equal(t, run(t, cluster, saved), map[string]string{"bank/alice": "3", "bank/bob": "2"})

	erased := must.Get(operator.Erase(ctx, "bank/bob"))
	wait.Until(ctx, 50*time.Millisecond, func() bool { // from then on, the cluster can't name the account
		return must.Get(operator.Erasure(ctx, erased.Erasure)).State == api.ErasureBatch_DONE
	})
	must.Equal(t, run(t, cluster, saved), nil)

	saved.rebuiltAt = erased.Seq
	if run(t, cluster, saved) == nil {
		t.Error("the program would rebuild its state again and again")
	}
}
