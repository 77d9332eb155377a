package expiry

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/access"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/raftfsm"
)

// leave gives n subtrees a policy, lets each delete a message, and removes the policies again.
func (l *leader) leave(format string, n int) {
	const atOnce = 500
	for first := 0; first < n; first += atOnce {
		var set, remove raftfsm.SetRules
		for i := first; i < min(first+atOnce, n); i++ {
			name := fmt.Sprintf(format, i)
			l.publish(name+"/x", 1)
			set.Rules = append(set.Rules, retention.Rule{Filter: name + "/**", Age: int64(time.Second)})
			remove.Rules = append(remove.Rules, retention.Rule{Filter: name + "/**"})
		}

		l.must(set)
		l.passTime(time.Minute)
		l.must(remove)
		l.flush()
	}
}

// passTime lets the age limits of subtrees act after some time.
func (l *leader) passTime(d time.Duration) {
	time.Sleep(d)
	New(l.Options).trimByAge(l.t.Context(), l.Uptime())
}

// TestLeftoversHaveAWayOut exceeds both limits with policies that have deleted messages, and follows the advice.
func TestLeftoversHaveAWayOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLeader(t)
		var operator access.Credential
		tenant, stranger := l.tenant("jobs"), l.tenant("shop")

		const day, fullDisks, roomyDisks = 24 * time.Hour, true, false
		expect := func(by access.Credential, filter string, disksAreFull bool, advice string) {
			t.Helper()
			change := raftfsm.SetRules{By: by, Rules: []retention.Rule{{Filter: filter, Age: int64(day)}}}
			err := CheckLeftovers(l.State, change, disksAreFull)
			if advice == "" {
				must.OK(t, err)
			} else if !errors.Is(err, retention.ErrBad) || !strings.Contains(err.Error(), advice) {
				t.Fatalf("%s: got %v, want the advice %q", filter, err, advice)
			}
		}

		l.leave("jobs/old/%d", retention.MaxLastingLeftovers)
		expect(operator, "bank/**", roomyDisks, "")

		l.leave("jobs/old/more-%d", 1)
		expect(operator, "bank/**", roomyDisks, `give "jobs/old/**", which covers 4097 of them, an age limit that suits`)
		expect(tenant, "jobs/new/**", fullDisks, `give "jobs/old/**"`)
		expect(stranger, "shop/**", roomyDisks, "ask an operator")
		expect(stranger, "jobs/new/**", roomyDisks, "") // the state machine refuses it, without naming any subtree
		expect(operator, "bank/**", fullDisks, "")
		expect(tenant, "jobs/old/7/**", roomyDisks, "")
		expect(tenant, "jobs/old/**", roomyDisks, "")

		// The remedy takes effect before it has deleted anything.
		l.must(raftfsm.SetRules{Rules: []retention.Rule{{Filter: "jobs/old/**", Age: int64(day)}}})
		expect(stranger, "shop/**", roomyDisks, "")

		l.leave("jobs/old/late-%d", retention.MaxLeftovers-retention.MaxLastingLeftovers-1)
		expect(operator, "bank/**", roomyDisks, `give "jobs/old/**", which covers 8192 of them, an age limit below`)
		expect(tenant, "jobs/**", roomyDisks, "ask an operator")
		expect(tenant, "jobs/old/**", roomyDisks, "")
		expect(operator, "jobs/**", roomyDisks, "")
		expect(operator, "bank/**", fullDisks, "")

		// Neither limit keeps a snapshot from being restored, and the remedy frees all entries.
		l.leave("emergency-%d", 2)
		saved := must.Get(l.State.TrimPoints().MarshalJSON())
		must.OK(t, new(retention.TrimPoints).UnmarshalJSON(saved))

		l.passTime(2 * day)
		must.Equal(t, l.State.Subtrees().Leftovers(l.State.Oldest()), []string{"emergency-0/**", "emergency-1/**"})
		expect(stranger, "shop/**", roomyDisks, "")
	})
}
