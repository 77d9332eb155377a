package browsertest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/must"
)

// These steps of TestTruth make changes to a group that turn out to do nothing.

// stoppedGroup creates a group with a dead-letter topic and without members, and returns the seqs of its backlog.
func (v visit) stoppedGroup(t *testing.T, name, topic string, backlog int) (seqs []uint64) {
	member, stop := context.WithCancel(t.Context())
	defer stop()
	v.publish(t, topic, "first")
	options := client.ConsumeOptions{
		Group: client.GroupOptions{Name: name, Filters: []string{topic}}, DeadLetter: "failed/" + topic,
	}
	err := v.client.Consume(member, options, func(context.Context, client.Input) ([]client.Message, error) {
		stop()
		return nil, nil
	})
	if member.Err() == nil {
		t.Fatal(err)
	}

	for range backlog {
		seqs = append(seqs, v.publish(t, topic, "unhandled"))
	}
	return seqs
}

func (v visit) overtakenSkip(t *testing.T) {
	seq := fmt.Sprint(v.stoppedGroup(t, "twice/group", "twice/in", 1)[0])
	v.open("consumers", "group", "twice/group")
	v.fill("Seq to skip", seq)
	v.ask("Skip…", "will skip #"+seq)

	v.call("POST", "skip/twice/group?seq="+seq, "")
	v.confirm("skip")
	v.see("dialog .notice.warn", "Nothing changes, because the group has already skipped #"+seq)
}

func (v visit) lostLetters(t *testing.T) {
	for _, seq := range v.stoppedGroup(t, "lost/group", "lost/in", 2) {
		v.call("POST", fmt.Sprint("skip/lost/group?dead_letter=true&seq=", seq), "")
	}
	v.open("consumers", "group", "lost/group")
	v.ask("Retry…", "the retry waits until you start one")
	v.click("Retry")
	v.click("Close")
	v.see("main", "A retry waits for a member...Due")
	if !v.MustHas("tbody tr:first-child button:disabled") {
		t.Error("a letter that is due can be retried again")
	}

	// The letters expire between the preview and the confirmation.
	v.ask("Retry all", "will handle 2 dead letters again")
	_, err := admin.New(v.client).SetRetention(t.Context(),
		admin.RetentionPolicy{Filter: "failed/lost/**", MaxAge: time.Millisecond})
	must.OK(t, err)
	v.see("main .notice.warn:not(.problems *)", "2 of 2 dead letters can't be found any more")
	v.click("Retry")
	v.see("dialog .notice.warn", "2 of 2 dead letters can't be found any more")
	v.click("Close")
	if v.has("main", "A retry") {
		t.Errorf("the page says: %s", v.text("main"))
	}

	v.ask("Retry all", "2 of 2 dead letters can't be found any more")
	v.picture("lost-letters")
	v.click("Cancel")
	v.ask("Drop all", "stops counting those that have expired")
	v.confirm("drop")
	v.see("dialog .notice.warn", "can't be found any more")
	v.seeNo("main", "2 waiting")
}
