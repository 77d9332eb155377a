package service

import (
	"slices"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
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
