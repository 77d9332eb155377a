package service

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/topic"
	"chorale/node/admission/budget"
	"chorale/node/admission/quota"
	"chorale/node/replica"

	"github.com/hashicorp/go-hclog"
	"pgregory.net/rapid"
)

// order is a message of the model.
type order struct {
	seq         uint64
	topic, kind string
	total       int // below 0 if the payload isn't JSON
	deleted     bool
}

// isIn reports whether a gap from readAll concerns the order's topic.
func (o order) isIn(gap string) bool { return topic.Covers(strings.Fields(gap)[0], o.topic) }

// searches are conditions, and what they mean.
var searches = []struct {
	where   string
	matches func(order) bool
}{
	{`json.total > 90`, func(o order) bool { return o.total > 90 }},
	{`json.total != 5 && headers.kind == "paid"`, func(o order) bool {
		return o.total >= 0 && o.total != 5 && o.kind == "paid"
	}},
	{`levels[1] == "1" || !has(headers.kind)`, func(o order) bool { return o.topic[2] == '1' || o.kind == "" }},
	{`false`, func(order) bool { return false }},
	// This one costs so much that a batch needs several turns.
	{`!payload.matches("^y{900}") && seq % 3 == 0`, func(o order) bool { return o.seq%3 == 0 }},
}

// publishOrders stores a random stream, most of it in files, and deletes parts of it.
func publishOrders(t *testing.T, r *rig) []order {
	seed := rand.Uint64()
	t.Log("seed of the stream:", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	var orders []order
	for range 20 {
		var b message.Builder
		for range 40 {
			o := order{
				seq:   uint64(len(orders) + 1),
				topic: fmt.Sprintf("%c/%d", "abc"[random.IntN(3)], random.IntN(4)),
				kind:  []string{"", "new", "paid"}[random.IntN(3)],
				total: random.IntN(120) - 20,
			}
			draft := message.Draft{Payload: []byte(strings.Repeat("x", random.IntN(3000)))}
			if o.total >= 0 {
				draft.Payload = fmt.Appendf(nil, `{"note": "%s", "total": %d}`, draft.Payload, o.total)
			}
			if o.kind != "" {
				draft.Headers = []message.Header{{Key: "kind", Value: []byte(o.kind)}}
			}
			b.Add(0, message.Entry{Topic: o.topic, Draft: draft})
			orders = append(orders, o)
		}
		r.outcomes(r.root, b.Encode(nil, message.ProducerID{}))
	}
	for _, p := range []*api.RetentionPolicy{{Filter: "a/**", KeepLast: 20}, {Filter: "b/**", MaxBytes: 200 << 10}} {
		must.Get(SetRetention.Do(t.Context(), r.root, &api.SetRetentionRequest{Policy: p}))
	}
	r.Until("retention has deleted messages", func() bool {
		topics := must.Get(r.Catalog().Topics("a/**", "b/**"))
		return !slices.ContainsFunc(topics, func(s replica.Topic) bool { return s.TrimPoint == 0 })
	})
	must.Get(Delete.Do(t.Context(), r.root, &api.DeleteRequest{Filter: "c/0"}))
	for _, s := range must.Get(r.Catalog().Topics("**")) {
		for i, o := range orders {
			orders[i].deleted = o.deleted || o.topic == "c/0" || o.topic == s.Name && o.seq < s.TrimPoint
		}
	}
	return orders
}

// readAll returns the messages of a read, and its gaps in a fixed order.
func (r *rig) readAll(q *api.SubscribeRequest) (messages []*api.Delivery, gaps []string, end uint64, err error) {
	err = Read.Do(r.t.Context(), r.root, q, func(response *api.ReadResponse) error {
		messages, end = append(messages, response.Messages...), response.ScannedSeq
		for _, g := range response.Expired {
			if g.Forgotten { // the range of such a gap depends on the sizes of the frames
				g.After, g.Last = 0, 0
			}
			gaps = append(gaps, fmt.Sprint(g.Topic, " ", g.After, g.Last, g.Cause == api.CauseReplaced))
		}
		return nil
	})
	slices.Sort(gaps)
	return messages, slices.Compact(gaps), end, err
}

func seqsOf(messages []*api.Delivery) (seqs []uint64) {
	for _, m := range messages {
		seqs = append(seqs, m.Seq)
	}
	return seqs
}

// drawRead returns a read of any kind, and the seqs (after, until] that it covers.
func drawRead(t *rapid.T, end uint64) (q *api.SubscribeRequest, after, until uint64) {
	until = end - rapid.Uint64Max(end/2).Draw(t, "before the end")
	after = rapid.Uint64Max(until).Draw(t, "after")
	start, latest := &api.SubscribeRequest_AfterSeq{AfterSeq: after}, &api.SubscribeRequest_FromLatest{FromLatest: true}
	switch rapid.SampledFrom([]string{"tip", "until", "backward", "latest", "at", "diff"}).Draw(t, "kind") {
	case "tip":
		return &api.SubscribeRequest{Start: start, UntilTip: true}, after, end
	case "until":
		return &api.SubscribeRequest{Start: start, Until: api.AtSeq(until)}, after, until
	case "backward":
		return &api.SubscribeRequest{Start: start, Until: api.AtSeq(until), Backward: true}, after, until
	case "latest":
		return &api.SubscribeRequest{Start: latest, UntilTip: true}, 0, end
	case "at":
		return &api.SubscribeRequest{Start: latest, Until: api.AtSeq(until)}, 0, until
	}
	return &api.SubscribeRequest{Start: latest, Since: api.AtSeq(after), Until: api.AtSeq(until)}, after, until
}

// TestSearchModel compares searches with a list of all messages. A search must also report the same gaps as a read
// without its condition, and continue from each of its positions.
func TestSearchModel(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	orders := publishOrders(t, r)
	rapid.Check(t, func(t *rapid.T) {
		search := rapid.SampledFrom(searches).Draw(t, "search")
		filters := rapid.SampledFrom([][]string{{"**"}, {"a/**"}, {"*/1", "b/2"}, {"c/3"}}).Draw(t, "filters")
		q, after, until := drawRead(t, uint64(len(orders)))
		q.Filters, q.AllowGaps = filters, true
		var want []uint64
		selected := must.Get(topic.ParseFilters(filters...))
		for i, o := range orders[:until] {
			replaced := q.GetFromLatest() &&
				slices.ContainsFunc(orders[i+1:until], func(later order) bool { return later.topic == o.topic })
			if o.seq > after && !o.deleted && !replaced && selected.Match(o.topic) && search.matches(o) {
				want = append(want, o.seq)
			}
		}
		if q.Backward {
			slices.Reverse(want)
		}
		_, wantGaps, wantEnd, _ := r.readAll(q)
		q.Where, q.WhereErrors = search.where, api.WhereErrorsSkip
		got, gaps, end, err := r.readAll(q)
		if q.Backward { // its reports depend on its pages, but must cover all that retention has removed
			wantGaps = gaps
			for _, o := range orders[after:until] {
				if o.deleted && o.topic != "c/0" && selected.Match(o.topic) && !slices.ContainsFunc(gaps, o.isIn) {
					t.Fatalf("the gaps %v lack seq %d of %s", gaps, o.seq, o.topic)
				}
			}
		}
		if err != nil || !slices.Equal(seqsOf(got), want) || !slices.Equal(gaps, wantGaps) || end != wantEnd {
			t.Fatalf("got %v\nwith the gaps %v up to %d: %v\nwant %v\nwith the gaps %v up to %d",
				seqsOf(got), gaps, end, err, want, wantGaps, wantEnd)
		}
		if len(got) == 0 || q.Backward { // a backward read has no positions
			return
		}
		i := rapid.IntRange(0, len(got)-1).Draw(t, "resume")
		q.Start = &api.SubscribeRequest_Position{Position: got[i].Position}
		if rest, _, _, err := r.readAll(q); err != nil || !slices.Equal(seqsOf(rest), want[i+1:]) {
			t.Fatalf("after seq %d: got %v and %v, want %v", got[i].Seq, seqsOf(rest), err, want[i+1:])
		}
	})
}

// TestSearchCost checks that the work counts against the quota, and that a message that takes too much isn't skipped.
func TestSearchCost(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish(strings.Repeat("x", 50_000), "a/1")
	r.Publish(strings.Repeat("x", 100_000), "a/2")
	const costly = `payload.matches("^y{900}")` // 45 million for the first message

	_, _, end, err := r.readAll(&api.SubscribeRequest{Filters: []string{"a/**"}, Where: costly})
	e, _ := errors.AsType[*Error](err)
	if e == nil || e.Reason != api.ReasonTooCostly || e.Details["seq"] != "2" || end != 1 {
		t.Errorf("the search has ended at seq %d with %v", end, err)
	}

	// A backward read delivers all that is newer than the costly message, so it can continue below that seq.
	r.Publish("x", "a/3", "a/3")
	newer, _, _, err := r.readAll(&api.SubscribeRequest{Filters: []string{"a/**"}, Where: "!" + costly, Backward: true})
	if e, _ = errors.AsType[*Error](err); e == nil || e.Details["seq"] != "2" || len(newer) != 2 {
		t.Errorf("the backward search has delivered %v, and ended with %v", seqsOf(newer), err)
	}

	const rate = 200_000
	for name, where := range map[string]string{"cheap": `size(topic) == 0`, "costly": costly} {
		caller := r.token(r.root, name, adminOf("a/**"))
		must.Get(SetQuota.Do(t.Context(), r.root, &api.Quota{Token: name, ReadBytesPerSecond: rate}))
		stream := open(r, Subscribe, caller, &api.SubscribeRequest{Filters: []string{"a/1"}, Where: where})
		for len(must.Get(stream.Recv()).Skipped) == 0 {
		}
		limit := access.Limit{Scope: access.Scope{Token: name}, Quota: access.Quota{ReadBytes: rate}}
		err := r.service.meter.Take(t.Context(), 0, []quota.Cost{{Limit: limit, Rate: quota.ReadBytes}})
		debt, _ := errors.AsType[*quota.Throttled](err)
		if long := debt != nil && debt.RetryAfter.Minutes() > 1; long != (name == "costly") {
			t.Errorf("after the %s search: got %v", name, err)
		}
	}
}

// TestSearchErrors checks that no kind of read passes over a message that it can't judge, unless it was told to.
func TestSearchErrors(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	for i, payload := range []string{`{"n": 1}`, `{}`, `{"n": "1"}`, `{"n": 1}`} {
		r.Publish(payload, fmt.Sprint("a/", i))
	}

	latest := &api.SubscribeRequest_FromLatest{FromLatest: true}
	for kind, q := range map[string]*api.SubscribeRequest{
		"forward":  {UntilTip: true},
		"backward": {Backward: true},
		"latest":   {Start: latest, UntilTip: true},
		"diff":     {Start: latest, Since: api.AtSeq(0), Until: api.AtSeq(4)},
	} {
		for action, want := range map[string][]uint64{"": {1}, "fail": {1}, "skip": {1, 4}, "match": {1, 3, 4}} {
			q.Filters, q.Where, q.WhereErrors = []string{"a/**"}, "json.n > 0", action
			got, _, _, err := r.readAll(q)
			seqs := seqsOf(got)
			if q.Backward {
				slices.Reverse(seqs)
			}

			fails := len(want) == 1
			if fails && q.Backward {
				want = []uint64{4}
			}
			e, _ := errors.AsType[*Error](err)
			failed := e != nil && e.Reason == api.ReasonWhereFailed && e.Details["seq"] == "3"
			if !slices.Equal(seqs, want) || failed != fails || (err != nil) != fails {
				t.Errorf("%s with %q: got %v and %v, want %v", kind, action, seqs, err, want)
			}
		}
	}
}

// TestBackwardCountsTopics checks the budget while a page is sent. The table of its topics can be far larger than its
// messages, and a client that doesn't read keeps it in memory.
func TestBackwardCountsTopics(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	var topics []string
	for i := range 20_000 {
		topics = append(topics, fmt.Sprint("a/", i))
	}
	r.Publish("", topics...)
	b := budget.New(budget.Limits{Bytes: 1 << 30, Connections: 10, Processors: 1}, hclog.NewNullLogger())
	raw, _ := net.Pipe()
	conn := b.Add(raw)
	defer conn.Close()
	var charged int64
	asRequest(t, conn, r.root, func(ctx context.Context, caller *Caller) {
		q := &api.SubscribeRequest{Filters: []string{"a/**"}, Where: "seq == 1", Backward: true}
		must.Get(0, Read.Do(ctx, caller, q, func(response *api.ReadResponse) error {
			if len(response.Messages) > 0 {
				charged = b.Status().ChargedBytes
			}
			return nil
		}))
	})
	if charged < 64<<10 { // the connection and the call count 26 KiB, and the table has thousands of topics
		t.Errorf("the budget has counted %d bytes", charged)
	}
}

// TestSearchWarning checks that each kind of read warns once if its condition fails for all messages, and only then.
func TestSearchWarning(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish(`{"first": 1, "n": 1}`, "a/first")
	r.Publish(strings.Repeat("x", 300), slices.Repeat([]string{"a/text"}, 600)...) // several frames and pages
	r.Publish(`{"last": 1}`, "a/last")
	r.Publish("", "b")

	latest := &api.SubscribeRequest_FromLatest{FromLatest: true}
	for where, want := range map[string]int{
		"json.typo > 0": 1, `json.n > "0"`: 1, "json.n": 1, `headers.typo == ""`: 1, `levels[2] == ""`: 1,
		"json.first > 1": 0, "json.last > 1": 0, "has(json.typo)": 0, "false": 0,
	} {
		for kind, q := range map[string]*api.SubscribeRequest{
			"tip":      {UntilTip: true},
			"until":    {Until: api.AtSeq(602), ReportLive: true},
			"backward": {Backward: true},
			"latest":   {Start: latest, UntilTip: true},
			"diff":     {Start: latest, Since: api.AtSeq(0), Until: api.AtSeq(603)},
		} {
			q.Filters, q.Where, q.WhereErrors = []string{"a/**"}, where, api.WhereErrorsSkip
			var warnings []string
			err := Read.Do(t.Context(), r.root, q, func(response *api.ReadResponse) error {
				if response.Warning != "" {
					warnings = append(warnings, response.Warning)
				}
				return nil
			})
			if err != nil || len(warnings) != want {
				t.Errorf("%s with %s: got %q and %v, want %d warnings", kind, where, warnings, err, want)
			}
		}
	}

	live := open(r, Subscribe, r.root, &api.SubscribeRequest{Filters: []string{"c"}, Where: "json.typo > 0"})
	must.Get(live.Recv())
	r.Publish("{}", "c")
	for tested := false; !tested; {
		frame := must.Get(live.Recv())
		tested = len(frame.Skipped) > 0
		if strings.Contains(frame.Warning, "no such key: typo") != tested {
			t.Errorf("a live search at seq %d has the warning %q", frame.ScannedSeq, frame.Warning)
		}
	}
}

// TestResumedSearchDoesNotWarn continues after the only message that has the field, in both directions.
func TestResumedSearchDoesNotWarn(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	for _, payload := range []string{`{}`, `{"n": 1}`, `{}`} {
		r.Publish(payload, "a")
	}

	read := func(q *api.SubscribeRequest) (position string) {
		q.Filters, q.Where = []string{"a"}, "json.n > 0"
		must.OK(t, Read.Do(t.Context(), r.root, q, func(response *api.ReadResponse) error {
			if response.Warning != "" {
				t.Errorf("%v: got the warning %q", q, response.Warning)
			}
			position = response.Position
			return nil
		}))
		return position
	}

	position := read(&api.SubscribeRequest{Until: api.AtSeq(2)})
	read(&api.SubscribeRequest{Start: &api.SubscribeRequest_Position{Position: position}, UntilTip: true})
	read(&api.SubscribeRequest{Backward: true, Until: api.AtSeq(1), ClusterId: r.root.cluster()})
}

func TestSearchRefusals(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	all := []string{"**"}
	last := &api.SubscribeRequest{Filters: all, Where: "true", Start: &api.SubscribeRequest_FromLast{FromLast: 1}}
	_, position := r.root.checkPosition(t.Context(),
		must.Get(open(r, Read, r.root, &api.SubscribeRequest{Filters: all, Where: "true"}).Recv()).Position)
	for want, err := range map[string]error{
		"read backward": finalError(open(r, Subscribe, r.root, last)),
		"column 1":      finalError(open(r, Subscribe, r.root, &api.SubscribeRequest{Filters: all, Where: "x"})),
		"explain can't": finalError(open(r, Explain, r.root, &api.SubscribeRequest{Filters: all, Where: "true"})),
		"a group can't": position,
		"skip or match": finalError(open(r, Subscribe, r.root, &api.SubscribeRequest{Filters: all, WhereErrors: "x"})),
	} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestFieldsOfTheOtherService(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	all := []string{"**"}
	forRead := &api.SubscribeRequest{Filters: all, UntilTip: true, Backward: true}
	forStream := &api.SubscribeRequest{Filters: all, UntilTip: true, MaxTopics: 1}

	for call, err := range map[string]error{
		"Subscribe": finalError(open(r, Subscribe, r.root, forRead)),
		"Explain":   finalError(open(r, Explain, r.root, forRead)),
		"Read":      finalError(open(r, Read, r.root, forStream)),
	} {
		if kindOf(err) != Invalid {
			t.Errorf("%s: got %v, want a refusal", call, err)
		}
	}
}
