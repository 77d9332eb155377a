package browsertest

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/internal/wait"

	"github.com/go-rod/rod/lib/input"
)

var groupCount = flag.Int("groups", 10_000, "how many idle groups to create, at least 200")

// poison is the topic at which the group shop/billing hangs.
const poison = "shop/orders/13"

// TestConsumers has groups in all states, and then hides them among many idle ones.
func TestConsumers(t *testing.T) {
	c := startEmptyCluster(t, "--segment-size", "64KiB")
	operator := c.token(t, "ops", admin.Rights{Admin: []string{"**"}})
	v := visit{startBrowser(t, "https://"+c.Nodes[0].HTTP+"/"), c, operator}
	v.open("consumers")
	v.signIn(v.operator)
	v.see("main", "There is no group yet...No client is subscribed")

	c.startGroups(t)
	v.step(t, "states", v.states)
	v.step(t, "stuck", v.stuck)
	v.step(t, "slots", v.manySlots)
	v.step(t, "markup", v.groupMarkup)
	v.step(t, "loss", v.loss)
	v.step(t, "rights", v.groupRights)
	v.step(t, "changes", v.groupChanges)
	v.step(t, "skip", v.skip)
	v.step(t, "letters", v.deadLetters)
	v.step(t, "skip into letters", v.skipIntoLetters)
	v.step(t, "many", v.manyGroups)
}

type handler = func(context.Context, client.Input) ([]client.Message, error)

func ignore(context.Context, client.Input) ([]client.Message, error) { return nil, nil }

// startGroups creates groups with and without members. It publishes 20 orders per second until the test ends.
func (c *cluster) startGroups(t testing.TB) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	ctx := t.Context()
	start := func(o client.GroupOptions, handle handler, members ...string) {
		_, err := c.client.CreateGroup(ctx, o)
		must.OK(t, err)
		for _, o.Member = range members {
			options := client.ConsumeOptions{Group: o}
			running.Go(func() {
				if err := c.client.Consume(ctx, options, handle); err != nil && ctx.Err() == nil {
					t.Logf("%s of %s: %v", options.Group.Member, options.Group.Name, err)
				}
			})
		}
	}
	hang := func(ctx context.Context, in client.Input) ([]client.Message, error) {
		if in.Topic != poison {
			return nil, nil
		}
		select {
		case <-ctx.Done():
		case <-t.Context().Done():
		}
		return nil, errors.New("interrupted")
	}
	dawdle := func(ctx context.Context, _ client.Input) ([]client.Message, error) {
		wait.For(ctx, time.After(200*time.Millisecond))
		return nil, nil
	}
	orders := []string{"shop/orders/**"}
	start(client.GroupOptions{Name: "shop/billing", Filters: orders, Slots: 8, KeyLevels: 3}, hang,
		"billing-0", "billing-1", "billing-2")
	start(client.GroupOptions{Name: "shop/mailer", Filters: orders}, ignore, "mailer-a", "mailer-b")
	start(client.GroupOptions{Name: "shop/archive", Filters: []string{"shop/orders/**", "shop/refunds/**"}}, nil)
	start(client.GroupOptions{Name: "shop/returns", Filters: []string{"shop/returns/**"}}, nil)
	start(client.GroupOptions{Name: "fraud/scoring", Filters: orders}, dawdle, "scoring-0")
	start(client.GroupOptions{Name: "search/indexer", Filters: orders, Slots: 256}, hang,
		"indexer-0", "indexer-1", "indexer-2", "indexer-3")
	start(client.GroupOptions{Name: "logs/export", Filters: []string{"logs/**"}}, nil)
	start(client.GroupOptions{Name: markup + "/../" + markup, Filters: []string{markup + "/**"}}, ignore, markup)

	view, err := c.client.Subscribe(ctx, client.SubscribeOptions{Name: "dashboard " + markup, Filters: orders})
	must.OK(t, err)
	running.Go(func() {
		for range view.Messages(ctx) {
		}
	})
	for _, name := range []string{"shop/billing", "search/indexer"} { // a handler that hangs would delay a handover
		wait.Until(ctx, 50*time.Millisecond, func() bool { return c.settled(ctx, name) })
	}
	running.Go(func() {
		for n, tick := 0, time.Tick(50*time.Millisecond); wait.For(ctx, tick); n++ {
			order := client.Message{Topic: fmt.Sprint("shop/orders/", n%50), Payload: fmt.Appendf(nil, `{"id":%d}`, n)}
			c.publisher.Publish(ctx, order)
		}
	})
}

// settled reports whether a group has at least three members, and each has leased its slots.
func (c *cluster) settled(ctx context.Context, name string) bool {
	g, err := c.client.Group(ctx, name, client.DescribeOptions{})
	for _, m := range g.Members {
		for _, slot := range m.Slots {
			if g.Slots[slot].Owner != m.ID {
				return false
			}
		}
	}
	return err == nil && len(g.Members) >= 3
}

// states answers: which consumer has a problem?
func (v visit) states(t *testing.T) {
	v.open("consumers")
	v.see("tbody", "Stuck 1 of...Stuck 1 of...shop/archive...Stopped none...growing"+
		"...fraud/scoring...Behind 1 active...growing...Idle...shop/mailer...OK 1 active 1 standby")
	v.see(".choices", "All: 8 Stuck: 2 Stopped: 1 Behind: 1 Idle: 2 OK: 2")
	v.see(".card + .card", "1 open, none behind...dashboard...shop/orders/** Live") // and none of the groups' slots
	v.seeMarkup(".card + .card")
	if !v.MustHas(".sparkline polyline") {
		t.Error("the list has no picture of the lag")
	}
	v.audit("consumers")
	v.open("cluster")
	v.see(".problems", "2 consumer groups are stuck...1 consumer group is stopped")
	v.click("1 consumer group is stopped")
	v.see(".choices [aria-current]", "Stopped: 1")
	if v.has("tbody", "shop/billing") {
		t.Errorf("the stopped groups: %s", v.text("tbody"))
	}
	v.tabTo("shop/archive")
	v.press(input.Enter)
	v.see(".problems", "Stopped No member is connected")
	v.audit("group-stopped")
	v.open("consumers", "group", "shop/mailer")
	v.see("main", "The members keep up...mailer-...OK...mailer-...Standby")
	v.audit("group-standby")
}

// stuck answers: which slot hangs, and at which message?
func (v visit) stuck(t *testing.T) {
	v.open("consumers", "search", "BILLING-1")
	v.see(".choices", "All: 1")
	v.click("shop/billing")
	slot := topic.SlotOf(poison, 8, 3)
	v.see(".problems", fmt.Sprintf("Stuck Slot %d is blocked by #... of %s", slot, poison))
	v.see(".slot.bad", fmt.Sprint(slot))
	v.see(".tiles", "growing")
	v.until("two lines", func() bool { return len(v.MustElements(".curve[d*=L]")) == 2 })
	v.audit("group-stuck")
	if *pictures != "" {
		must.OK(t, os.WriteFile(filepath.Join(*pictures, "console-consumers.png"), v.MustScreenshotFullPage(), 0o644))
	}
	v.click("See the message")
	v.see(".messages summary", "shop/orders/")
	if first := v.text(".messages summary .topic"); first != poison {
		t.Errorf("the message has the topic %s, want %s", first, poison)
	}
}

func (v visit) manySlots(t *testing.T) {
	v.open("consumers", "group", "search/indexer")
	v.see("main", fmt.Sprintf("Stuck...64 of 256...Moved Slot %d Stuck...3 of 256", topic.SlotOf(poison, 256, 0)))
	v.audit("group-256")
	v.click("Show all")
	v.see("main", "Slot 255")
}

func (v visit) groupMarkup(t *testing.T) {
	v.open("consumers", "search", markup)
	v.seeMarkup("tbody")
	v.click(markup)
	v.seeMarkup(".crumbs")
	v.seeMarkup("tbody") // the member
	v.audit("group-markup")
	v.click("Delete group")
	v.seeMarkup("dialog")
	v.see("dialog", "in use by 1 member")
	v.click("Cancel")
	v.control("Continue from").MustSelect("The beginning")
	v.click("Seek")
	v.fill("Type seek", "seek")
	v.click("Seek")
	v.see("dialog .notice.good", "continues from the oldest message")
}

// loss lets a policy delete what a stopped group hasn't read.
func (v visit) loss(t *testing.T) {
	// The oldest message gets a file before the others. Within a file, the node only estimates where messages lie.
	v.publish(t, "logs/app", "oldest")
	v.publish(t, "padding", strings.Repeat("x", 256<<10))
	for range 8 {
		v.publish(t, "logs/app", strings.Repeat("x", 10<<10))
	}
	v.publish(t, "padding", strings.Repeat("x", 256<<10)) // a limit by size counts only the messages in files
	v.limitLogs("Keep at most", "100KiB", "No message would be deleted now")
	v.open("consumers")
	v.see("tbody tr", "logs/export...Stopped Messages expire soon")
	v.click("logs/export")
	v.see(".problems", "The policy for logs/** will delete")
	v.limitLogs("Keep for", "1s", "The group logs/export hasn't handled")
	v.open("consumers", "group", "logs/export")
	v.see(".problems", "lost...deleted messages that the group hadn't handled")
	v.audit("group-loss")
	v.open("cluster")
	v.see(".problems", "1 consumer group is at risk")
}

func (v visit) limitLogs(limit, value, consequence string) {
	v.open("operate", "part", "retention")
	v.fill("Filter", "logs/**")
	v.fill(limit, value)
	v.ask("Preview", consequence)
	v.fill("Type delete", "delete")
	v.click("Set policy")
	v.see("dialog", "is set")
}

// groupRights has a token that may see four groups, change one, and read the messages of another.
func (v visit) groupRights(t *testing.T) {
	v.click("Sign out")
	v.signIn(v.token(t, "shop", admin.Rights{
		Subscribe: []string{"shop/archive", "shop/billing", "shop/mailer", "shop/returns/**"},
		Publish:   []string{"shop/returns"},
	}))
	v.see("#caller", "shop")
	v.open("consumers")
	v.see(".choices", "All: 4 Stuck: 1 Lag unknown: 2 Idle: 1") // a reported failure needs no lag
	for _, hidden := range []string{"fraud", "indexer", "logs", "img"} {
		if v.has("main", hidden) {
			t.Errorf("the token sees %s: %s", hidden, v.text("main"))
		}
	}
	v.audit("consumers-tenant")
	v.click("shop/billing")
	v.see("main", "can't show you the lag...you need a token that may publish to its name")
	v.audit("group-tenant")
	v.open("consumers", "group", "shop/returns")
	v.control("Delete group")
	v.open("consumers", "search", "scoring")
	v.see("main", "No group has")
	v.open("consumers", "group", "fraud/scoring")
	v.see("[role=alert]", "may")
	if v.has("main", "scoring-0") {
		t.Errorf("the token sees a member: %s", v.text("main"))
	}
	v.click("Sign out")
	v.signIn(v.operator)
	v.see("#caller", "ops")
}

func (v visit) groupChanges(t *testing.T) {
	position := func() uint64 {
		g, err := v.client.Group(t.Context(), "shop/archive", client.DescribeOptions{})
		must.OK(t, err)
		return g.Slots[0].Position.Seq()
	}
	v.open("consumers", "group", "shop/archive")
	v.control("Continue from").MustSelect("A sequence number")
	v.fill("Sequence number", "100")
	v.ask("Seek", "continue from message #100...will skip ... messages...repeat no message...use Skip.")
	v.audit("seek")
	v.click("Cancel")
	if position() != 0 {
		t.Errorf("the position is %d after a cancelled seek", position())
	}
	v.click("Seek")
	v.fill("Type seek", "seek")
	v.click("Seek")
	v.see("dialog .notice.good", "continues from")
	if position() != 99 {
		t.Errorf("the position is %d, want 99", position())
	}
	v.click("Close")
	v.see("tbody", "#99")

	v.ask("Delete group", "Its inputs and outputs stay...It hasn't handled")
	v.fill("Type delete", "delete")
	v.click("Delete group")
	v.see("dialog", "shop/archive was deleted")
	v.click("Close")
	v.see("main", "No such group")
	_, gone := v.client.Group(t.Context(), "shop/archive", client.DescribeOptions{})
	if !errors.Is(gone, client.ErrNoGroup) {
		t.Errorf("the deleted group: %v", gone)
	}
}

func (v visit) skip(t *testing.T) {
	v.open("consumers", "group", "shop/billing")
	v.ask("Skip…", "will never handle #... of "+poison)
	v.audit("skip")
	v.fill("Type skip", "skip")
	v.click("Skip")
	v.see("dialog .notice.good", "continues without")
	if g, err := v.client.Group(t.Context(), "shop/billing", client.DescribeOptions{}); err != nil || len(g.Skips) != 1 {
		t.Errorf("the group has the skips %v: %v", g.Skips, err)
	}
}

// deadLetters drops one letter, and retries the other.
func (v visit) deadLetters(t *testing.T) {
	v.publish(t, "bank/payments/1", "x")
	v.publish(t, "bank/payments/2", "x")
	o := client.ConsumeOptions{
		Group:      client.GroupOptions{Name: "bank/cashier", Filters: []string{"bank/payments/*"}},
		DeadLetter: "bank/failed",
		Attempts:   1,
	}
	go v.client.Consume(t.Context(), o, func(_ context.Context, in client.Input) ([]client.Message, error) {
		if in.Letter == 0 {
			return nil, errors.New(markup)
		}
		return nil, nil
	})
	v.open("consumers", "group", o.Group.Name)
	v.see("main", "Dead letters...2 waiting...bank/payments/1...bank/payments/2")
	v.seeMarkup("tbody")
	v.audit("group-letters")
	v.ask("Drop…", "will never handle message")
	v.fill("Type drop", "drop")
	v.click("Drop")
	v.see("dialog", "has dropped 1 dead letter")
	v.click("Close")
	v.see("main", "1 waiting")
	v.ask("Retry all", "will handle 1 dead letter again")
	v.click("Retry")
	v.click("Close")
	v.see(".problems", "The members keep up")
}

// skipIntoLetters skips a message of a stopped group, and finds it among the dead letters.
func (v visit) skipIntoLetters(t *testing.T) {
	group := client.GroupOptions{Name: "bank/auditor", Filters: []string{"bank/audits"}}
	member, stop := context.WithCancel(t.Context())
	v.publish(t, "bank/audits", "good")
	v.client.Consume(member, client.ConsumeOptions{Group: group, DeadLetter: "bank/failed"},
		func(context.Context, client.Input) ([]client.Message, error) {
			stop()
			return nil, nil
		})

	seq := fmt.Sprint("#", v.publish(t, "bank/audits", "doubtful"))
	v.open("consumers", "group", group.Name)
	v.fill("Seq to skip", seq)
	v.ask("Skip…", "keep it as a dead letter below bank/failed")
	v.confirm("skip")
	v.see("dialog", "It is a dead letter now")
	v.click("Close")
	v.see("main", "1 waiting...bank/audits "+seq+" an operator has skipped it")
	v.click(seq)
	v.see(".messages", "doubtful")
}

// manyGroups creates idle groups whose names sort before those with problems.
func (v visit) manyGroups(t *testing.T) {
	const creators = 50
	var creating sync.WaitGroup
	for first := range creators {
		creating.Go(func() {
			for i := first; i < *groupCount; i += creators {
				o := client.GroupOptions{Name: fmt.Sprintf("accounts/%05d", i), Filters: []string{fmt.Sprint("inbox/", i)}}
				if _, err := v.client.CreateGroup(t.Context(), o); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	creating.Wait()
	v.open("consumers")
	v.see("main", "logs/export...Stuck...Stuck...accounts/00000...20 of "+grouped(*groupCount+9))
	t.Logf("the list took %d ms", v.MustEval(`() => Math.round(performance.getEntriesByType("resource").find(
		(e) => e.name.includes("v1/group-summaries")).duration)`).Int())
	v.audit("consumers-many")
	v.click("Show more")
	v.see("main", "100 of ")
	v.fill("Search", "accounts/00199")
	v.press(input.Enter)
	v.see(".choices", "All: 1 Idle: 1")
}
