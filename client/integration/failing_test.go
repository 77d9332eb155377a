package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/wait"
)

// put publishes a message, and returns its seq.
func (s *shop) put(name, payload string, headers ...client.Header) uint64 {
	s.t.Helper()
	p, err := s.c.Publisher(client.PublisherOptions{})
	s.must(err)
	ack, err := p.Publish(s.ctx, client.Message{Topic: name, Payload: []byte(payload), Headers: headers}).Wait(s.ctx)
	s.must(errors.Join(err, p.Close(s.ctx)))
	return ack.Seq
}

func (s *shop) groupUntil(what string, done func(client.Group) bool) (g client.Group) {
	s.t.Helper()
	if !wait.Until(s.ctx, 10*time.Millisecond, func() bool {
		now, err := s.c.Group(s.ctx, "billing", client.DescribeOptions{})
		if err == nil {
			g = now
		}
		return err == nil && done(g)
	}) {
		s.t.Fatalf("never saw %s: %+v", what, g)
	}
	return g
}

// blockedBy waits for a failure whose reason contains a text.
func (s *shop) blockedBy(reason string) client.Failure {
	s.t.Helper()
	has := func(s client.GroupSlot) bool { return s.Failure != nil && strings.Contains(s.Failure.Reason, reason) }
	g := s.groupUntil("a failure: "+reason, func(g client.Group) bool { return slices.ContainsFunc(g.Slots, has) })
	return *g.Slots[slices.IndexFunc(g.Slots, has)].Failure
}

// wantPayloads waits for as many messages as the text has words.
func (s *shop) wantPayloads(filter, want string) {
	s.t.Helper()
	var got []string
	for _, d := range s.read(filter, len(strings.Fields(want))) {
		got = append(got, string(d.Payload))
	}
	if strings.Join(got, " ") != want {
		s.t.Fatalf("%s has %.20q, want %s", filter, got, want)
	}
}

// letters waits until no retry is under way, and the group has these numbers of dead letters.
func (s *shop) letters(waiting, total uint64) (all []client.DeadLetter) {
	s.t.Helper()
	s.groupUntil(fmt.Sprint(waiting, " of ", total, " letters"), func(g client.Group) bool {
		return g.DeadLetters.Waiting == waiting && g.DeadLetters.Total == total && !g.DeadLetters.Retrying
	})
	for l, err := range s.c.DeadLetters(s.ctx, "billing") {
		s.must(err)
		all = append(all, l)
	}
	if uint64(len(all)) != waiting {
		s.t.Fatalf("%d letters are listed, want %d", len(all), waiting)
	}
	return all
}

func (s *shop) eraseNow(filter string) {
	s.t.Helper()
	_, err := admin.New(s.c).Erase(s.ctx, filter)
	s.must(err)
}

func quiet(slots int) client.ConsumeOptions {
	o := billing(slots)
	o.Attempts, o.OnFailure = 1, func(client.Input, error) {}
	return o
}

// misbehave does what the payload says, or copies it.
func misbehave(ctx context.Context, in client.Input) ([]client.Message, error) {
	switch string(in.Payload) {
	case "error":
		return []client.Message{{Topic: "out"}}, errors.New("an error")
	case "panic":
		panic("a bug")
	case "invalid":
		return []client.Message{{Topic: "out//"}}, nil
	case "refused":
		return []client.Message{{Topic: "out", Payload: make([]byte, 2<<20)}}, nil
	case "returned":
		<-ctx.Done()
	}
	return copyOrder(ctx, in)
}

func TestFailureBlocksOnlyItsSlot(t *testing.T) {
	s := newShop(t)
	stop, want := s.start(s.c, quiet(16), misbehave), ""
	for _, kind := range []string{"error", "panic", "invalid", "refused", "returned"} {
		if kind == "returned" && testing.Short() { // the report takes seconds
			break
		}
		s.put("orders/1", "before")
		seq := s.put("orders/1", kind)
		s.put("orders/1", "after")
		if f := s.blockedBy(kind); f.Seq != seq || f.Topic != "orders/1" {
			t.Fatalf("%s at %d: got %+v", kind, seq, f)
		}
		s.put("orders/3", "other") // in another slot
		s.wantPayloads("out", want+"before other")
		_, err := s.c.Skip(s.ctx, "billing", client.Skip{Seq: seq})
		s.must(err)
		s.wantPayloads("out", want+"before other after")
		want += "before other after "
	}
	s.must(stop())
}

// TestBatchIsNarrowed also has a refused output in the middle of a commit.
func TestBatchIsNarrowed(t *testing.T) {
	s := newShop(t)
	s.order(0, 50)
	bad := s.put("orders/1", "panic")
	s.order(50, 100)
	s.put("orders/1", "new topic")
	s.order(100, 150)
	_, err := admin.New(s.c).SetQuota(s.ctx, admin.Quota{Subtree: "full/**", Topics: 1})
	s.must(err)
	s.put("full/1", "")
	o, largest := quiet(1), 0
	o.DeadLetter, o.MaxBatch = "dead", 64
	ctx, stop := context.WithCancel(s.ctx)
	defer stop()
	ended := make(chan error, 1)
	go func() {
		ended <- s.c.ConsumeBatches(ctx, o, func(ctx context.Context, all []client.Input) (out [][]client.Message, _ error) {
			largest = max(largest, len(all))
			for _, in := range all {
				outputs, _ := misbehave(ctx, in)
				if string(in.Payload) == "new topic" {
					outputs[0].Topic = "full/2"
				}
				out = append(out, outputs)
			}
			return out, nil
		})
	}()
	s.wantCopies(150)
	stop()
	s.must(<-ended)
	if l := s.letters(2, 2)[0]; l.Input.Seq != bad || l.Reason != "panic: a bug" || largest != 64 {
		t.Errorf("got %+v, and batches of up to %d", l, largest)
	}
}

// TestHungBatchIsNarrowed has a message that hangs at each end of a batch, and one in the middle.
func TestHungBatchIsNarrowed(t *testing.T) {
	if testing.Short() {
		t.Skip("each report takes seconds")
	}
	for _, before := range []int{0, 10, 20} {
		t.Run(fmt.Sprint("after ", before), func(t *testing.T) {
			s := newShop(t)
			s.order(0, before)
			bad := s.put("orders/1", "returned")
			s.order(before, 20)
			ctx, stop := context.WithCancel(s.ctx)
			defer stop()
			handle := func(ctx context.Context, all []client.Input) (out [][]client.Message, _ error) {
				for _, in := range all {
					outputs, _ := misbehave(ctx, in)
					out = append(out, outputs)
				}
				return out, ctx.Err()
			}
			o, ended := quiet(1), make(chan error, 1)
			o.MaxBatch = 30
			go func() { ended <- s.c.ConsumeBatches(ctx, o, handle) }()
			first := s.blockedBy("a batch of").Seq
			if named, err := s.c.PreviewSkip(s.ctx, "billing", first); err != nil || named.Part != "" {
				t.Errorf("a seq must name its message: got %+v, %v", named, err)
			}
			for _, part := range []string{"batch", ""} {
				s.groupUntil("the part "+part, func(g client.Group) bool {
					return g.Slots[0].Failure != nil && g.Slots[0].Failure.Part == part
				})
				preview, err := s.c.PreviewSkip(s.ctx, "billing", 0)
				s.must(err)
				_, err = s.c.Skip(s.ctx, "billing", preview.Skip)
				s.must(err)
			}
			s.wantCopies(20)
			g := s.groupUntil("no failure", func(g client.Group) bool { return g.Slots[0].Failure == nil })
			if len(g.Skips) != 1 || g.Skips[0].Seq != bad {
				t.Errorf("got the skips %+v, want only seq %d", g.Skips, bad)
			}
			stop()
			s.must(<-ended)
		})
	}
}

func TestRetryDeadLetters(t *testing.T) {
	s := newShop(t)
	full := client.Header{Key: "k", Value: make([]byte, 64<<10-5)}
	s.put("orders/1", "dropped")
	s.put("orders/"+strings.Repeat("x", 1017), "long")
	s.put("orders"+strings.Repeat("/x", 31), "deep")
	s.put("orders/2", strings.Repeat("full", 1<<18), full)
	s.put("orders/3", "error")
	s.put("orders/4", "picked")
	o := quiet(1)
	o.DeadLetter = "orders/dead"
	if err := s.c.Consume(s.ctx, o, copyOrder); !errors.Is(err, client.ErrInvalid) {
		t.Fatalf("with a dead-letter topic that the group reads: got %v", err)
	}
	o.DeadLetter = "dead"
	down := func(context.Context, client.Input) ([]client.Message, error) { return nil, errors.New("down") }
	stop := s.start(s.c, o, down)
	all := s.letters(6, 6)
	s.must(stop())
	o.Group.Name = "other" // it shares the topic
	s.start(s.c, o, down)
	s.read("dead/**", 12)

	for range 2 {
		s.start(s.c, quiet(4), func(ctx context.Context, in client.Input) ([]client.Message, error) {
			if len(in.Headers) == 1 {
				in.Payload = in.Payload[:4]
			}
			return misbehave(ctx, in)
		})
	}
	change := func(call func(context.Context, string, client.Letters) (uint64, error), id, want uint64) {
		t.Helper()
		if n, err := call(s.ctx, "billing", client.Letters{ID: id}); n != want || err != nil {
			t.Fatalf("got %d letters, want %d: %v", n, want, err)
		}
	}
	change(s.c.DropDeadLetters, all[0].ID, 1)
	change(s.c.RetryDeadLetters, all[5].ID, 1)
	s.letters(4, 6)
	change(s.c.RetryDeadLetters, 0, 4)
	if again := s.letters(1, 7)[0]; again.Input.Seq != all[4].Input.Seq || again.Reason != "an error" {
		t.Errorf("got %+v", again)
	}
	change(s.c.DropDeadLetters, 0, 1)
	change(s.c.RetryDeadLetters, 0, 0)
	s.letters(0, 7)
	s.wantPayloads("out", "picked long deep full")
}

func TestDeadLettersOutlastARollback(t *testing.T) {
	for kind, name := range map[string]string{"a copy": "refunds/1", "only a seq": "refunds/_dead/1"} {
		t.Run(kind, func(t *testing.T) { testDeadLettersOutlastARollback(t, name) })
	}
}

func testDeadLettersOutlastARollback(t *testing.T, refund string) {
	s := newShop(t)
	s.put(refund, "error")
	s.put("orders/1", "panic")
	wide := quiet(1)
	wide.DeadLetter, wide.Group.Filters = "dead", []string{"orders/**", "refunds/**"}
	stop := s.start(s.c, wide, misbehave)
	s.letters(2, 2)
	s.must(stop())
	retry := func() error {
		_, err := s.c.RetryDeadLetters(s.ctx, "billing", client.Letters{})
		return err
	}
	s.must(retry())
	stop = s.start(s.c, quiet(1), copyOrder)
	s.letters(2, 2)
	if err := retry(); !errors.Is(err, client.ErrRefused) {
		t.Errorf("without the filter: got %v", err)
	}
	s.must(stop())
	s.start(s.c, wide, copyOrder)
	s.groupUntil("both filters", func(g client.Group) bool { return len(g.Filters) == 2 })
	s.must(retry())
	s.wantPayloads("out", "error panic")
}

func TestExpiredDeadLettersAreNotPromised(t *testing.T) {
	s := newShop(t)
	s.put("orders/1", "error")
	s.put("orders/2", "error")
	o := quiet(1)
	o.DeadLetter = "dead"
	stop := s.start(s.c, o, misbehave)
	s.letters(2, 2)
	s.must(stop())
	brief := admin.RetentionPolicy{Filter: "dead/_dead/orders/1", MaxAge: time.Millisecond}
	_, err := admin.New(s.c).SetRetention(s.ctx, brief)
	s.must(err)
	s.groupUntil("a retry of one letter", func(client.Group) bool {
		n, err := s.c.RetryDeadLetters(s.ctx, "billing", client.Letters{})
		return n == 1 && err == nil
	})
	s.start(s.c, o, copyOrder)
	s.groupUntil("only the expired letter counts", func(g client.Group) bool {
		return !g.DeadLetters.Retrying && g.DeadLetters.Waiting == 1
	})
	_, err = s.c.DropDeadLetters(s.ctx, "billing", client.Letters{})
	s.must(err)
	s.letters(0, 2)
}

func TestDeadLettersGoWithTheirTopic(t *testing.T) {
	s := newShop(t)
	for _, name := range []string{"orders/1", "orders/2", "orders/3", "orders/4"} {
		s.put(name, "error")
	}
	s.put("dead/orders/3", "foreign")
	o := quiet(1)
	o.DeadLetter = "dead"
	stop := s.start(s.c, o, misbehave)
	s.letters(4, 4)
	s.must(stop())
	s.eraseNow("*/1")
	s.letters(3, 4)
	s.eraseNow("dead/_dead/orders/4")
	s.letters(2, 4)
	_, err := s.c.DeleteGroup(s.ctx, "billing")
	s.must(err)
	s.eraseNow("orders/2/**")
	// The choice of a dead-letter topic must not delete other messages.
	s.eraseNow("orders/3")
	s.put("dead/end", "end")
	s.wantPayloads("dead/**", "foreign end")
}

// The group billing is a second stage: it reads the dead letters of another group, and fails on them too.
func TestLettersOfLettersHaveOnlyASeq(t *testing.T) {
	s := newShop(t)
	down := func(context.Context, client.Input) ([]client.Message, error) { return nil, errors.New("down") }
	first, second := quiet(1), quiet(1)
	first.Group.Name, first.DeadLetter = "first", "dead"
	second.Group.Filters, second.DeadLetter = []string{"dead/**"}, "again"

	s.put("orders/1", "secret")
	s.put("orders/2", "kept")
	s.start(s.c, first, down)
	stop := s.start(s.c, second, down)
	if in := s.letters(2, 2)[0].Input; in.Topic != "dead/_dead/orders/1" || string(in.Payload) != "secret" {
		t.Errorf("the list has %+v, want the first group's letter", in)
	}
	s.must(stop())

	for _, d := range s.read("again/**", 2) {
		if d.Topic != "again/_dead" || len(d.Payload) > 0 {
			t.Errorf("the second group has stored %+v, want only a seq", d)
		}
	}

	// A retry delivers the first group's letters. It doesn't pass over the one that was erased.
	lost := s.letters(2, 2)[0].ID
	s.eraseNow("orders/1")
	s.start(s.c, second, copyOrder)
	for _, which := range []client.Letters{{}, {ID: lost}, {Through: lost}} {
		_, err := s.c.RetryDeadLetters(s.ctx, "billing", which)
		if !errors.Is(err, client.ErrRefused) || !strings.Contains(err.Error(), fmt.Sprint("dead letter ", lost, " ")) {
			t.Errorf("%+v: got %v, want a refusal that names the letter %d", which, err, lost)
		}
	}

	_, err := s.c.DropDeadLetters(s.ctx, "billing", client.Letters{ID: lost})
	s.must(err)
	_, err = s.c.RetryDeadLetters(s.ctx, "billing", client.Letters{})
	s.must(err)
	s.letters(0, 2)
	s.wantPayloads("out", "kept")
}

func TestDeadLettersCannotBeForged(t *testing.T) {
	s := newShop(t)
	o := quiet(1)
	o.DeadLetter = "dead"
	s.put("orders/1", "error")
	s.start(s.c, o, func(ctx context.Context, in client.Input) ([]client.Message, error) {
		_, err := misbehave(ctx, in)
		return []client.Message{{Topic: "dead/_dead/orders/1", Headers: in.Headers}}, err
	})
	letter := s.read("dead/**", 1)[0]
	s.put(letter.Topic, "published", letter.Headers...)
	s.put("orders/2", "committed", letter.Headers...)
	s.read("dead/**", 3)
	s.letters(1, 1)
}

func TestNoCommitUndoesAnErasure(t *testing.T) {
	s := newShop(t)
	s.put("orders/1", "innocent")
	s.put("orders/42", "secret")
	s.put("orders/42", "error")
	o := quiet(1)
	o.DeadLetter = "dead"
	reading, erased := make(chan struct{}), make(chan struct{})
	begun := sync.OnceFunc(func() { close(reading) })
	s.start(s.c, o, func(ctx context.Context, in client.Input) ([]client.Message, error) {
		if in.Topic == "orders/1" {
			begun()
			wait.For(ctx, erased)
		}
		outputs, err := misbehave(ctx, in)
		return append(outputs, client.Message{Topic: "receipts/42", Payload: in.Payload}), err
	})
	wait.For(s.ctx, reading)
	s.eraseNow("*/42")
	s.put("orders/42", "new")
	close(erased)
	s.wantPayloads("receipts/42", "innocent new")
	s.letters(0, 0)
}

// TestDeletionFreesASlot erases a message that holds up a slot. The member then fails at the event for a while.
func TestDeletionFreesASlot(t *testing.T) {
	s := newShop(t)
	s.put("orders/42", "error")
	s.put("orders/1", "before")
	var mended atomic.Bool
	o := quiet(1)
	o.OnDeleted = func(_ context.Context, d client.Deletion) error {
		if !mended.Load() || !d.Matches("orders/42") {
			return errors.New("can't delete " + d.Filter)
		}
		return nil
	}
	s.start(s.c, o, misbehave)
	s.blockedBy("an error")
	s.eraseNow("orders/42")
	s.put("orders/1", "after")
	if f := s.blockedBy("deletion"); strings.Contains(f.Topic+f.Reason, "42") {
		t.Errorf("got %+v", f)
	}
	s.wantPayloads("out", "before")
	mended.Store(true)
	s.wantPayloads("out", "before after")
}
