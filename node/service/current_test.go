package service

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/must"
	"chorale/node/monitor"
	"chorale/node/replica"
	"chorale/node/service/servicetest"

	"github.com/hashicorp/raft"
)

// withoutLeader lists the calls that a node answers from what it knows. Most describe the node itself, and operators
// need them when the cluster has no leader.
var withoutLeader = []string{
	"GetStatus", "GetOverview", "GetCaller", "GetLayout", "ListMembers", "ListCertificates", "ListSubscriptions",
	"ReportHandled", "VerifyFiles", "ReadFile", "Init", "IssueUserToken", "ListTenants",
}

// leaderLink is how a follower asks its leader where the stream ends.
type leaderLink struct {
	servicetest.NoPeers
	broken atomic.Bool
	index  atomic.Uint64 // of the leader's last command
	cutOff func()        // disconnects Raft
}

func (l *leaderLink) LeaderEnd(
	context.Context, raft.ServerID, replica.EndRequest,
) (end, lastDeletion, index uint64, err error) {
	if l.broken.Load() {
		return 0, 0, 0, replica.ErrUnavailable
	}
	return 0, 0, l.index.Load(), nil
}

// newFollower starts a follower that is ready, but can't forward calls.
func newFollower(t *testing.T) (*rig, *leaderLink) {
	_, a := raft.NewInmemTransport("a")
	_, b := raft.NewInmemTransport("b")
	a.Connect("b", b)
	b.Connect("a", a)
	servicetest.Start(t, a, servicetest.NoPeers{},
		raft.Server{ID: "a", Address: "a"}, raft.Server{ID: "b", Address: "b", Suffrage: raft.Nonvoter})

	link := &leaderLink{cutOff: a.DisconnectAll}
	r := newRigOn(t, servicetest.Start(t, b, link))
	r.service.options.Forward = func(context.Context, raft.ServerID, *access.Token, string, any, any) error {
		return r.service.unavailable("the test forwards nothing")
	}
	r.Until("it is ready", func() bool { return r.Readiness().Ready() })
	return r, link
}

// TestNoCallAnswersFromOldState makes each call at a follower that can't find out whether it lags.
func TestNoCallAnswersFromOldState(t *testing.T) {
	t.Parallel()
	r, link := newFollower(t)
	link.broken.Store(true)

	requests := map[string]string{
		"Subscribe":   `{"filters":["a/**"],"until_tip":true}`,
		"Read":        `{"filters":["a/**"],"until_tip":true}`,
		"GetProducer": `{"producer":"p"}`,
	}
	stream, _ := r.service.console.Subscriptions.Add(&monitor.Subscription{Filters: []string{"a/**"}}, 0)
	requests["CatchUp"] = fmt.Sprintf(`{"subscription_id":"%d.%s"}`, stream, r.service.replica.ID())
	for name, call := range methods {
		writes := call.rules().has(audited) || name == "Send" || name == "Commit"
		if writes || call.rules().audience == nodes || name == GetMetrics.name {
			continue
		}

		got := tryWith(t.Context(), r.root, name, requests[name])
		if local := slices.Contains(withoutLeader, name); local == (got == Unavailable) {
			t.Errorf("%s: got %q: a call must either have the trait current, or be in withoutLeader", name, got)
		}
	}
	must.Get(GetMetrics.Do(t.Context(), r.root, nil))
	if got := tryWith(t.Context(), r.root, "GetStatus", `{"current":true}`); got != Unavailable {
		t.Errorf("the current status: got %q", got)
	}
}

// TestReadsWaitForCommands has a follower with all messages, which never gets the leader's last command.
func TestReadsWaitForCommands(t *testing.T) {
	t.Parallel()
	r, link := newFollower(t)
	link.index.Store(math.MaxUint64)

	for _, name := range []string{"ListTopics", "ReadState"} {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		if try(ctx, r.root, name) == "" {
			t.Errorf("%s has answered", name)
		}
		cancel()
	}
}

// TestCutOffNodeRefusesPublishes checks that even Root's batch is refused at once, and doesn't wait for a leader.
func TestCutOffNodeRefusesPublishes(t *testing.T) {
	t.Parallel()
	r, link := newFollower(t)
	link.cutOff()
	r.Until("it is cut off", r.root.isCutOff)

	_, err := Send.Do(t.Context(), r.root, &api.SendRequest{Messages: []*api.Message{{Topic: "a"}}})
	if err == nil || !strings.Contains(err.Error(), "not ready") {
		t.Errorf("got %v, want a refusal because the node isn't ready", err)
	}
}
