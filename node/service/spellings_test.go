package service

import (
	"errors"
	"slices"
	"strconv"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/node/status"
	"chorale/raftfsm"
)

// These are three spellings of the same name.
const composed, decomposed, mixed = "Zo\u00eb-L\u00e9a", "Zoe\u0308-Le\u0301a", "Zo\u00eb-Le\u0301a"

// storeUnchecked stores a message past the leader's checks, so that its topic can have any spelling.
func (r *rig) storeUnchecked(topics ...string) {
	for _, name := range topics {
		var b message.Builder
		b.Add(0, message.Entry{Topic: name})
		done := make(chan error, 1)
		r.Raft().Submit(b.Encode(nil, message.ProducerID{}), raftfsm.ForMessages,
			func(_ []raftfsm.Outcome, err error) { done <- err })
		must.OK(r.t, <-done)
	}
}

func (r *rig) sendTo(name string) error {
	_, err := Send.Do(r.t.Context(), r.root, &api.SendRequest{Messages: []*api.Message{{Topic: name}}})
	return err
}

func TestNewNamesAreComposed(t *testing.T) {
	r := newRig(t, true)
	r.storeUnchecked("old/" + decomposed)
	must.OK(t, r.sendTo("new/"+composed))
	must.OK(t, r.sendTo("old/"+decomposed))

	r.remove("old/**", false)
	for _, name := range []string{"new/" + decomposed, "new/" + mixed, "\u212a", "\u1112\u1161", "old/" + decomposed} {
		if err := r.sendTo(name); kindOf(err) != Invalid || !strings.Contains(err.Error(), "NFC") {
			t.Errorf("%+q: %v", name, err)
		}
	}
}

// usesOfName returns the outcome of each call that could take a topic for empty. The last one publishes to it.
func (r *rig) usesOfName(s *Caller, name string) map[string]error {
	ctx, filters := r.t.Context(), []string{name}
	read := &api.SubscribeRequest{Filters: filters, UntilTip: true}
	now := &api.Moment{At: &api.Moment_Seq{Seq: r.State().End()}}
	return map[string]error{
		"load":      errorOf(Load.Do(ctx, s, &api.LoadRequest{Topic: name})),
		"get":       errorOf(Get.Do(ctx, s, &api.GetRequest{Topic: name})),
		"get at":    errorOf(Get.Do(ctx, s, &api.GetRequest{Topic: name, At: now})),
		"subscribe": Subscribe.Do(ctx, s, read, func(*api.Frame) error { return nil }),
		"read":      Read.Do(ctx, s, read, func(*api.ReadResponse) error { return nil }),
		"send":      errorOf(Send.Do(ctx, s, &api.SendRequest{Messages: []*api.Message{{Topic: name}}})),
	}
}

func TestNoTwinIsOverlooked(t *testing.T) {
	r := newRig(t, true)
	for _, pair := range [][2]string{
		{composed, decomposed}, {decomposed, composed}, {mixed, decomposed}, {mixed, composed}, {"\u212a", "K"},
	} {
		stored, asked := "a/"+pair[0], "a/"+pair[1]
		r.storeUnchecked(stored)
		for use, err := range r.usesOfName(r.root, asked) {
			if kindOf(err) != Invalid || !strings.Contains(err.Error(), strconv.QuoteToASCII(asked)) {
				t.Errorf("%s of %+q beside %+q: %v", use, asked, stored, err)
			}
		}
		must.Equal(t, r.State().LastSeqOf(asked), 0)

		// Each of two stored twins can be used.
		r.storeUnchecked(asked)
		for _, name := range []string{stored, asked} {
			for use, err := range r.usesOfName(r.root, name) {
				if err != nil {
					t.Errorf("%s of the stored %+q: %v", use, name, err)
				}
			}
		}
		r.remove("a/**", false)
	}

	// A deleted topic frees its name.
	must.OK(t, r.sendTo("a/"+composed))
}

// TestTwinsStaySecret compares what a tenant learns of two names. Another tenant has a twin of one of them.
func TestTwinsStaySecret(t *testing.T) {
	r := newRig(t, true)
	own, foreign := "a/"+composed, "a/"+decomposed
	tenant := r.token(r.root, "tenant", adminOf(own+"/**"))
	r.storeUnchecked("other", foreign+"/y")

	alone := r.usesOfName(tenant, own+"/x")
	for use, err := range r.usesOfName(tenant, own+"/y") {
		if (err == nil) != (alone[use] == nil) || kindOf(err) != kindOf(alone[use]) {
			t.Errorf("%s: got %v, but %v without a twin", use, err, alone[use])
		}
	}
	group := &api.GroupConfig{Name: own + "/g", Filters: []string{own + "/**"}}
	must.OK(t, errorOf(CreateGroup.Do(t.Context(), tenant, group)))

	// The right to publish to both spellings is enough to be kept from a second history.
	r.storeUnchecked(foreign + "/z")
	feed := r.token(r.root, "feed", &api.Rights{Publish: []string{"a/**"}})
	must.Equal(t, kindOf(r.usesOfName(feed, own+"/z")["send"]), Invalid)
}

func TestSubtreesInTwoSpellings(t *testing.T) {
	r := newRig(t, true)
	reader := r.token(r.root, "reader", &api.Rights{Subscribe: []string{"a/" + composed + "/**"}})
	old, normalized := "a/"+decomposed+"/**", "a/"+composed+"/**"
	uses := func(filters ...string) []error {
		_, readErr := r.drain(&api.SubscribeRequest{Filters: filters, UntilTip: true})
		group := &api.GroupConfig{Name: "g/" + strconv.Itoa(len(filters)), Filters: filters}
		return []error{readErr, errorOf(CreateGroup.Do(t.Context(), r.root, group))}
	}

	r.storeUnchecked("a/" + decomposed + "/old")
	must.OK(t, r.sendTo("a/"+composed+"/new"))
	for filter, other := range map[string]string{
		old: normalized, normalized: old, "*/" + composed + "/*": "*/" + decomposed + "/*",
	} {
		for _, err := range uses(filter) {
			if kindOf(err) != Invalid || !strings.Contains(err.Error(), "add the filter "+strconv.QuoteToASCII(other)) {
				t.Errorf("%+q: %v", filter, err)
			}
		}
	}
	must.OK(t, errors.Join(slices.Concat(uses(old, normalized), uses("a/**"))...))

	if text := r.problem(r.root, status.KindUncomposedNames); !strings.Contains(text, `Zoe\u0308`) {
		t.Errorf("the status says %q", text)
	}
	must.Equal(t, r.problem(reader, status.KindUncomposedNames), "")
	r.remove("a/*/old", false)
	must.Equal(t, r.problem(r.root, status.KindUncomposedNames), "")
	must.Get(r.drain(&api.SubscribeRequest{Filters: []string{normalized}, UntilTip: true}))
}

// Composing a long run of marks takes allocations for each of them.
func TestOverlongFilterIsNotComposed(t *testing.T) {
	const marks = 100_000
	r := newRig(t, true)
	q := &api.SubscribeRequest{Filters: []string{"a" + strings.Repeat("\u0301\u0323", marks/2)}, UntilTip: true}

	read := func() { must.Equal(t, kindOf(errorOf(r.drain(q))), Invalid) }
	if allocations := testing.AllocsPerRun(1, read); allocations > marks/2 {
		t.Errorf("the refusal has taken %.0f allocations", allocations)
	}
}

func TestErasureNamesEncodedSpelling(t *testing.T) {
	r := newRig(t, true)
	r.storeUnchecked("a/Zo\u00eb/x", "a/Zoe%CC%88/x", "a/Zoe%CC/x")
	if warning := r.remove("a/Zo\u00eb/**", true).GetWarning(); !strings.Contains(warning, `readable: "a/Zoe%CC%88/x". `) {
		t.Errorf("got the warning %q", warning)
	}
}

func TestDeletionCoversAllSpellings(t *testing.T) {
	r := newRig(t, true)
	r.storeUnchecked("p/Zoe-Lea/a")
	names := []string{"p/" + composed + "/a", "p/" + decomposed + "/a", "p/" + mixed + "/a"}

	for _, erase := range []bool{false, true} {
		for _, filter := range []string{"p/" + composed + "/**", "*/" + decomposed + "/*", names[2]} {
			r.storeUnchecked(names...)
			due := must.Get(PreviewDeletion.Do(t.Context(), r.root, &api.PreviewDeletionRequest{Filter: filter}))
			if done := r.remove(filter, erase); due.Topics != 3 || done.Topics != 3 || done.Warning != nil {
				t.Errorf("%+q: previewed %v, and deleted %v", filter, due, done)
			}
			for _, name := range names {
				if r.State().LastSeqOf(name) != 0 {
					t.Errorf("%+q has left %+q", filter, name)
				}
			}
		}
	}
	if r.State().LastSeqOf("p/Zoe-Lea/a") == 0 {
		t.Error("a name without accents was deleted")
	}

	r.storeUnchecked("\u212a") // the Kelvin sign is a spelling of K
	if done := r.remove("K", true); done.Topics != 1 {
		t.Errorf("a filter in ASCII has deleted %v", done)
	}
}

func TestSpellingsNeedRights(t *testing.T) {
	r := newRig(t, true)
	tenant := r.token(r.root, "tenant", adminOf(composed+"/**"))
	erase := &api.DeleteRequest{Filter: composed + "/**", Erase: true}
	r.storeUnchecked(composed+"/a", decomposed+"/a")

	_, err := Delete.Do(t.Context(), tenant, erase)
	if kindOf(err) != Denied || r.State().LastSeqOf(composed+"/a") == 0 || r.State().LastSeqOf(decomposed+"/a") == 0 {
		t.Errorf("want a refusal that deletes nothing, got %v", err)
	}

	r.remove("*/a", false)
	must.OK(t, r.sendTo(composed+"/a"))
	must.Get(Delete.Do(t.Context(), tenant, erase))
}

func TestErasureMustMatch(t *testing.T) {
	r := newRig(t, true)
	must.OK(t, r.sendTo("customers/42/mail"))

	for _, filter := range []string{" customers/42/**", "customers/42", "customers/24/**", "*/mail", composed} {
		_, err := Delete.Do(t.Context(), r.root, &api.DeleteRequest{Filter: filter, Erase: true})
		if kindOf(err) != NotFound {
			t.Fatalf("%q: %v", filter, err)
		}
		due := must.Get(PreviewDeletion.Do(t.Context(), r.root, &api.PreviewDeletionRequest{Filter: filter, Erase: true}))
		if due.Refusal == nil || !strings.Contains(err.Error(), *due.Refusal) {
			t.Errorf("%q: the preview is %v, but the error is %v", filter, due, err)
		}
	}
	if list := must.Get(ListErasures.Do(t.Context(), r.root, &api.ListErasuresRequest{})); len(list.Batches) > 0 {
		t.Errorf("refused erasures are listed: %v", list)
	}

	// A topic that is deleted, or erased already, is no mistake.
	r.remove("customers/42/**", false)
	r.remove("customers/42/**", true)
	r.remove("customers/42/**", true)

	forgotten := &api.DeleteRequest{Filter: "customers/24/**", Erase: true, Forgotten: true}
	if done := must.Get(Delete.Do(t.Context(), r.root, forgotten)); done.Erasure == 0 {
		t.Errorf("got no erasure: %v", done)
	}
}

func TestEachErasureIsNamed(t *testing.T) {
	r := newRig(t, true)
	count := uint64(0)
	for _, filter := range []string{composed, decomposed, mixed} {
		r.storeUnchecked(composed, mixed)
		done := r.remove(filter, true)
		if want := []uint64{count + 1, count + 2}; done.Erasure != count+3 || !slices.Equal(done.OtherErasures, want) {
			t.Errorf("%+q: got %v after %d erasures", filter, done, count)
		}
		count = done.Erasure
	}
}

func TestSpellingsShareImpacts(t *testing.T) {
	r := newRig(t, true)
	r.storeUnchecked(composed, decomposed)
	backup := raftfsm.Backup{Place: "thin", Index: 1, Pin: "backup-1"}
	must.OK(t, r.AsLeader().RecordBackup(t.Context(), backup))

	q := &api.PreviewDeletionRequest{Filter: decomposed, Erase: true, Impacts: true}
	if due := must.Get(PreviewDeletion.Do(t.Context(), r.root, q)); len(due.Impacts) != 1 {
		t.Errorf("want one impact, got %v", due.Impacts)
	}
}
