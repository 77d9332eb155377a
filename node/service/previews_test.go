package service

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/raftfsm"
)

func TestPreviewsNameWhomTheyAffect(t *testing.T) {
	t.Parallel()
	r, ctx := newRig(t, true), t.Context()
	tenant := r.token(r.root, "tenant", adminOf("a/**"))
	r.Publish("", "a/x", "a/x", "b/x")
	r.createGroup("a/group", 2, "a/*")
	r.createGroup("b/group", 2, "b/*")
	for _, b := range []raftfsm.Backup{{Place: "full", Index: 1}, {Place: "thin", Index: 1, Pin: "pin"}} {
		if err := r.AsLeader().RecordBackup(ctx, b); err != nil {
			t.Fatal(err)
		}
	}
	deletion := func(by *Caller, filter string, erase bool) []*api.Impact {
		return must.Get(PreviewDeletion.Do(ctx, by,
			&api.PreviewDeletionRequest{Filter: filter, Impacts: true, Erase: erase})).Impacts
	}
	policy := func(p *api.RetentionPolicy) (impacts []*api.Impact) {
		r.Until("the messages are old enough", func() bool {
			due := must.Get(PreviewRetention.Do(ctx, r.root, &api.PreviewRetentionRequest{Policy: p}))
			impacts = due.Impacts
			return due.Messages.High > 0
		})
		return impacts
	}
	removal := func(q *api.PreviewRemovalRequest) []*api.Impact {
		return must.Get(PreviewRemoval.Do(ctx, r.root, q)).Impacts
	}
	const readers = "GROUP a/group"
	for name, c := range map[string]struct {
		impacts []*api.Impact
		want    string
	}{
		"delete":            {deletion(r.root, "a/x", false), readers},
		"delete nothing":    {deletion(r.root, "a/y", false), ""},
		"erase":             {deletion(r.root, "a/x", true), readers + ", BACKUP thin"},
		"erase as a tenant": {deletion(tenant, "a/x", true), readers + ", BACKUP "},
		"erase nothing":     {deletion(r.root, "a/y", true), "BACKUP thin"},
		"age":               {policy(&api.RetentionPolicy{Filter: "a/**", MaxAge: api.Duration(time.Nanosecond)}), readers},
		"keep last":         {policy(&api.RetentionPolicy{Filter: "a/**", KeepLast: 1}), readers},
		"group":             {removal(&api.PreviewRemovalRequest{Group: "a/group"}), "GROUP a/group"},
		"pin":               {removal(&api.PreviewRemovalRequest{Pin: "pin"}), "BACKUP thin"},
		"thin":              {removal(&api.PreviewRemovalRequest{Pin: "thin"}), "BACKUP thin"},
		"full":              {removal(&api.PreviewRemovalRequest{Pin: "full"}), ""},
	} {
		var got []string
		for _, h := range c.impacts {
			got = append(got, fmt.Sprint(h.Kind, " ", h.Name))
		}
		if strings.Join(got, ", ") != c.want {
			t.Errorf("%s: got %v, want %s", name, c.impacts, c.want)
		}
	}
}

// The command line and the console delete nothing if the preview has no topic.
func TestPreviewFindsCopiesThatOutliveTheirTopics(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	r.Publish("", "in/both")
	lease, inputs := r.leased(r.root, &api.GroupConfig{Name: "g", Filters: []string{"in/*"}})
	must.Get(Commit.Do(t.Context(), r.root, &api.CommitRequest{
		Group: "g", Lease: lease.Lease, Position: inputs[0].Position, AfterSeq: &lease.Seq, DeadLetter: "dead",
		Messages: []*api.Message{{Topic: "in/both", InputSeq: inputs[0].Seq, Failure: "no"}},
	}))
	orphan := message.Letters("dead") + "/in/expired" // a dead letter whose original topic no longer exists
	r.Publish("", orphan)

	for filter, want := range map[string]string{"in/both": "in/both", "in/expired": orphan} {
		due := must.Get(PreviewDeletion.Do(t.Context(), r.root, &api.PreviewDeletionRequest{Filter: filter}))
		if done := r.remove(filter, false); due.Topics != 1 || due.Examples[0] != want || done.Topics != 1 {
			t.Errorf("%s: got the preview %v, and the result %v", filter, due, done)
		}
		if (due.DeadLetterTopics == 1) != (filter == "in/both") {
			t.Errorf("%s: got %d more topics with dead letters", filter, due.DeadLetterTopics)
		}
	}
}
