package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/client"
	"chorale/client/admin"
	"chorale/client/mirror"
	"chorale/internal/topic"
	"chorale/internal/wait"
)

func (s site) delete(filter string) {
	s.t.Helper()
	_, err := admin.New(s.Client).Delete(s.t.Context(), filter)
	s.check(err)
}

func (s site) erase(filter string) (number uint64) {
	s.t.Helper()
	r, err := admin.New(s.Client).Erase(s.t.Context(), filter)
	s.check(err)
	return r.Erasure
}

func (s site) erasure(number uint64) *api.ErasureBatch {
	s.t.Helper()
	b, err := admin.New(s.Client).Erasure(s.t.Context(), number)
	s.check(err)
	return b
}

func (s site) until(what string, reached func() bool) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*time.Minute)
	defer cancel()
	wait.Until(ctx, 100*time.Millisecond, reached)
	if ctx.Err() != nil {
		s.t.Fatalf("it never happens that %s", what)
	}
}

func (s site) wantRetained(name, payload string) {
	s.t.Helper()
	d, err := s.Get(s.t.Context(), topic.Retained(name), client.GetOptions{})
	if string(d.Payload) != payload || err != nil && !errors.Is(err, client.ErrNoMessage) {
		s.t.Fatalf("%s retains %q, %v, want %q", name, d.Payload, err, payload)
	}
}

func TestMirrorRepeatsDeletions(t *testing.T) {
	t.Parallel()
	a, b := newSite(t), newSite(t)
	a.add("c/2/x", "c/old/x")
	a.delete("c/old/x") // before the mirror began
	b.add("p/c/old/x", "p/c/1/own")
	a.add("c/1/x", "c/1/y")
	a.publish(client.Message{Topic: topic.Retained("c/1/y"), Payload: []byte("on")})
	o := mirror.Options{Filters: []string{"c/*/x", "c/*/y"}, Prefix: "p"}
	b.check(b.copyFrom(a, o))
	b.wantRetained("p/c/1/y", "on")

	a.add("c/1/x", "c/3/x")
	a.delete("c/1/**")
	a.add("c/1/x")
	fenced, err := b.open(a, o)
	b.check(err)
	b.check(b.copyFrom(a, o))
	b.wantError(fenced.Run(t.Context()), client.ErrClaimLost, "")
	b.check(b.copyFrom(a, o))
	b.want("p/c/old/x p/c/1/own p/c/2/x p/c/3/x p/c/1/x")
	b.wantRetained("p/c/1/y", "")
}

func TestMirrorKeepsCopies(t *testing.T) {
	t.Parallel()
	a, b := newSite(t), newSite(t)
	var w warnings
	publisher := b.as(admin.Rights{Publish: []string{"p/**"}})
	both := func() {
		b.check(b.copyFrom(a, mirror.Options{KeepCopies: true, OnWarning: w.add}))
		b.check(publisher.copyFrom(a, mirror.Options{Name: "p/m", Prefix: "p", OnWarning: w.add}))
	}
	a.add("x")
	a.publish(client.Message{Topic: topic.Retained("alarm"), Payload: []byte("on")})
	both()
	w.want(t, "kept")
	b.wantRetained("p/alarm", "on")

	a.delete(topic.Retained("alarm"))
	number := a.erase("x")
	a.add("y")
	both()
	w.want(t, "kept kept kept")
	b.want("x p/x y p/y")
	b.wantRetained("alarm", "")
	b.wantRetained("p/alarm", "")
	if h := a.erasure(number).Holds; len(h) != 2 || h[0].State != api.ErasureHold_KEEPS || h[1].State != api.ErasureHold_KEEPS {
		t.Errorf("the erasure names %+v", h)
	}

	a.check(a.copyFrom(b, mirror.Options{Filters: []string{"x"}, CopyBack: true}))
	a.want("y x")
}

// TestErasuresInARing erases in three clusters at once. Each of them awaits the next one.
func TestErasuresInARing(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	t.Parallel()
	ring, names := []site{newSite(t), newSite(t), newSite(t)}, []string{"a", "b", "c"}
	round := func() {
		for i, s := range ring {
			s.check(ring[(i+1)%3].copyFrom(s, mirror.Options{}))
		}
	}
	last := ring[2]
	first := last.erase("none") // the next batch of this cluster needs BeginErasures
	last.until("a batch begins", func() bool { return last.erasure(first).State != api.ErasureBatch_WAITING })
	for i, s := range ring {
		s.add(names[i])
	}
	round()
	round()
	var numbers []uint64
	for i, s := range ring {
		numbers = append(numbers, s.erase(names[i]))
	}
	ring[0].add("a") // an echo would delete it
	last.until("the first two clusters have purged their disks", func() bool {
		round()
		purged := true
		for _, s := range ring[:2] {
			s.check(admin.New(s.Client).BeginErasures(t.Context()))
			for n := range uint64(3) {
				b, _ := admin.New(s.Client).Erasure(t.Context(), n+1)
				purged = purged && (b.GetState() == api.ErasureBatch_AWAITING || b.GetState() == api.ErasureBatch_DONE)
			}
		}
		return purged
	})
	round()
	if b := ring[0].erasure(numbers[0]); b.State != api.ErasureBatch_AWAITING {
		t.Errorf("the last cluster has the bytes, but the first one says %+v", b)
	}
	for i, s := range ring {
		s.until("the erasure is done", func() bool {
			round()
			last.check(admin.New(last.Client).BeginErasures(t.Context()))
			return s.erasure(numbers[i]).State == api.ErasureBatch_DONE
		})
		s.want("a")
	}
}

// TestClearingDoesNotReturn checks that the target's removal of an empty copy spares a newer value in the source.
func TestClearingDoesNotReturn(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	t.Parallel()
	a, b := newSite(t), newSite(t)
	alarm := topic.Retained("alarm")
	a.check(a.copyFrom(b, mirror.Options{}))
	a.add(alarm)
	b.check(b.copyFrom(a, mirror.Options{}))
	a.publish(client.Message{Topic: alarm, Payload: []byte("on")})
	b.until("the empty copy is removed", func() bool {
		_, err := b.Get(t.Context(), alarm, client.GetOptions{})
		return errors.Is(err, client.ErrNoMessage)
	})
	a.check(a.copyFrom(b, mirror.Options{}))
	a.wantRetained("alarm", "on")
}

func TestCopyBackDeletesNothing(t *testing.T) {
	t.Parallel()
	prod, standby := newSite(t), newSite(t)
	standby.add("x")
	prod.check(prod.copyFrom(standby, mirror.Options{CopyBack: true}))
	standby.delete("x")
	prod.check(prod.copyFrom(standby, mirror.Options{CopyBack: true}))
	prod.want("x")
}

func TestMirrorReportsMissedErasures(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	t.Parallel()
	a, b := newSite(t), newSite(t)
	var w warnings
	a.add("x", "y")
	b.check(b.copyFrom(a, mirror.Options{Filters: []string{"x", "y"}}))
	number := a.erase("x")
	var hold string
	for range 2 { // the first new mirror has wider filters
		old, err := mirror.Delete(t.Context(), b.Client, "m")
		b.check(err)
		hold = old.Hold
		b.check(b.copyFrom(a, mirror.Options{From: client.AfterSeq(old.Position.Seq()), OnWarning: w.add}))
		if h := a.erasure(number).Holds; len(h) != 1 || h[0].State != api.ErasureHold_KEEPS {
			t.Errorf("the erasure names %+v", h)
		}
	}
	w.want(t, "kept kept") // at the start, and at the erasure

	_, err := a.DeleteHold(t.Context(), client.Hold{Name: hold})
	a.check(err)
	number = a.erase("y")
	a.until("the erasure has lost its name", func() bool {
		a.check(admin.New(a.Client).BeginErasures(t.Context()))
		return a.erasure(number).State == api.ErasureBatch_DONE
	})
	b.check(b.copyFrom(a, mirror.Options{OnWarning: w.add}))
	w.want(t, "kept kept kept")
	b.want("x y")
}

// The first instance of a mirror can die before it has a hold.
func TestMirrorBeginsWithItsHold(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	t.Parallel()
	a, b := newSite(t), newSite(t)
	b.check(b.copyFrom(newSite(t), mirror.Options{Name: "other"})) // causes a warning at that moment
	ctx, die := context.WithCancel(t.Context())
	defer die()
	_, err := mirror.Open(ctx, a.Client, b.Client, mirror.Options{
		Name: "m", Filters: []string{"**"}, OnWarning: func(mirror.Warning) { die() },
	})
	b.wantError(err, context.Canceled, "")
	a.add("x", "y", "z")
	number := a.erase("x")
	a.until("the erasure has lost its name", func() bool { return a.erasure(number).State == api.ErasureBatch_DONE })
	var w warnings
	b.check(b.copyFrom(a, mirror.Options{OnWarning: w.add}))
	a.delete("y")
	b.check(b.copyFrom(a, mirror.Options{OnWarning: w.add}))
	w.want(t, "shared shared")
	b.want("z")
	if holds := a.erasure(number).Holds; len(holds) > 0 {
		t.Errorf("the erasure names %+v", holds)
	}
}

func TestNewMirrorReportsWhatItSkips(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	t.Parallel()
	a, b := newSite(t), newSite(t)
	a.add("x", "y")
	mirrors := []mirror.Options{
		{Name: "tip", From: client.Tip()}, {Name: "latest", From: client.Latest()}, {Name: "narrow", Filters: []string{"y"}},
	}
	for _, o := range mirrors {
		b.check(b.copyFrom(a, mirror.Options{Name: o.Name}))
		_, err := mirror.Delete(t.Context(), b.Client, o.Name)
		b.check(err)
	}
	number := a.erase("x")
	a.until("a batch begins", func() bool { return a.erasure(number).State != api.ErasureBatch_WAITING })
	var w warnings
	for _, o := range slices.Repeat(mirrors, 2) {
		o.OnWarning = w.add
		b.check(b.copyFrom(a, o))
	}
	w.want(t, "kept kept kept kept") // the last one is about the dropped filter
	var keeping int
	for _, h := range a.erasure(number).Holds {
		if h.State == api.ErasureHold_KEEPS {
			keeping++
		}
	}
	if keeping != len(mirrors) {
		t.Errorf("the erasure names %+v", a.erasure(number).Holds)
	}
}

func TestMirrorWarnsOfSharedTopics(t *testing.T) {
	t.Parallel()
	a, b, hub := newSite(t), newSite(t), newSite(t)
	var w warnings
	plant := []string{"plant/**"}
	hub.check(hub.copyFrom(a, mirror.Options{Name: "a", Prefix: "plant", OnWarning: w.add}))
	hub.check(hub.copyFrom(b, mirror.Options{Name: "own", Filters: plant, Prefix: "b", OnWarning: w.add}))
	hub.check(hub.copyFrom(b, mirror.Options{Filters: plant, KeepCopies: true, OnWarning: w.add}))
	w.want(t, "")
	hub.check(hub.copyFrom(b, mirror.Options{Filters: plant, OnWarning: w.add}))
	w.want(t, "shared")
}

func TestMirrorWaitsForRoomToErase(t *testing.T) {
	if testing.Short() {
		t.Skip("slow")
	}
	t.Parallel()
	a, b := newSite(t), newSite(t)
	first := b.erase("none") // the next batch is far away
	b.until("a batch begins", func() bool { return b.erasure(first).State != api.ErasureBatch_WAITING })
	team := b.as(admin.Rights{Admin: []string{"p/**"}})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	m, err := team.open(a, mirror.Options{Name: "p/m", Prefix: "p", OnTargetWait: func(w client.Wait) {
		if strings.Contains(fmt.Sprint(w.Err), "too many erasures") {
			cancel()
		}
	}})
	b.check(err)
	for n := range 110 {
		a.erase(fmt.Sprint("*/", n))
	}
	b.wantError(m.Run(ctx), context.Canceled, "")
}
