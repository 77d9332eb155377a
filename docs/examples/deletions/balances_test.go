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

// pythonProgram prints the new balances and their position. The balances are null if they must be rebuilt.
const pythonProgram = `
import json, sys, balances, chorale
address, state, position, rebuilt_at = sys.argv[1:]
state = json.loads(state)
try:
    position = balances.catch_up(chorale.dial(address), state, position, int(rebuilt_at))
except balances.UnknownDeletion:
    state = None
print(json.dumps({"Balances": state, "Position": str(position)}))`

// snapshot is what a stopped program has saved.
type snapshot struct {
	position  client.Position
	rebuiltAt uint64
}

func savedBalances() map[string]string { return map[string]string{"bank/alice": "1", "bank/bob": "2"} }

// A program continues from a snapshot.
type program func(*testing.T, *choraletest.Cluster, snapshot) result

type result struct {
	Balances map[string]string // nil if they must be rebuilt
	Position client.Position
}

func runGo(t *testing.T, cluster *choraletest.Cluster, s snapshot) result {
	balances := savedBalances()
	position, err := catchUp(t.Context(), cluster.Client(), balances, s.position, s.rebuiltAt)
	if errors.Is(err, errUnknownDeletion) {
		return result{}
	}
	must.OK(t, err)
	return result{balances, position}
}

func runPython(t *testing.T, cluster *choraletest.Cluster, s snapshot) (r result) {
	state := string(must.Get(json.Marshal(savedBalances())))
	cmd := exec.CommandContext(t.Context(), "python3", "-B", "-c", pythonProgram,
		cluster.HTTPAddresses()[0], state, s.position.String(), fmt.Sprint(s.rebuiltAt))
	cmd.Env = slices.DeleteFunc(os.Environ(), func(e string) bool { return strings.HasPrefix(e, "CHORALE_") })
	cmd.Env = append(cmd.Env, "PYTHONPATH=../../../client/python")
	cmd.Stderr = t.Output()

	out, err := cmd.Output()
	must.OK(t, err)
	must.OK(t, json.Unmarshal(out, &r))
	return r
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
	must.Equal(t, run(t, cluster, saved).Balances, map[string]string{"bank/bob": "2"})
	must.Get(c.Append(ctx, "bank/alice", 0, client.Message{Payload: []byte("3")}))
	caughtUp := run(t, cluster, saved)
	must.Equal(t, caughtUp.Balances, map[string]string{"bank/alice": "3", "bank/bob": "2"})

	// Nothing comes after the new position, so a run from there changes nothing.
	must.Equal(t, run(t, cluster, snapshot{position: caughtUp.Position}).Balances, savedBalances())

	erased := must.Get(operator.Erase(ctx, "bank/bob"))
	wait.Until(ctx, 50*time.Millisecond, func() bool { // from then on, the cluster can't name the account
		return must.Get(operator.Erasure(ctx, erased.Erasure)).State == api.ErasureBatch_DONE
	})
	must.Equal(t, run(t, cluster, saved).Balances, nil)

	saved.rebuiltAt = erased.Seq
	if run(t, cluster, saved).Balances == nil {
		t.Error("the program would rebuild its state again and again")
	}
}
