package service

import (
	"fmt"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/node/service/servicetest"
	"chorale/node/status"
)

// TestFullCheckpoints lets an ordinary publisher store checkpoints until the cluster refuses.
func TestFullCheckpoints(t *testing.T) {
	r := newRigOn(t, servicetest.WithRegistersLimit(t, 40_000))
	publisher := r.token(r.root, "publisher", &api.Rights{Publish: []string{"m/**"}})
	store := func(name string, last uint64, payload string) error {
		m := &api.Message{
			Topic: name, ExpectedLastSeq: &last, Text: payload,
			Headers: []*api.Header{{Key: message.CheckpointHeader, Text: name}},
		}
		answer, err := Send.Do(t.Context(), publisher, &api.SendRequest{Messages: []*api.Message{m}})
		if err == nil {
			must.Equal(t, answer.Acks[0].Outcome, api.Outcome_STORED)
		}
		return err
	}

	var err error
	for i := 0; err == nil && i < 200; i++ {
		err = store(fmt.Sprint("m/", i), 0, "1")
	}
	if kindOf(err) != Invalid || !strings.Contains(err.Error(), "unused checkpoints with chorale delete") {
		t.Fatalf("got %v, want the command that makes room", err)
	}
	if text := r.problem(r.root, status.KindStateLimit); !strings.Contains(text, "unused checkpoints") {
		t.Errorf("the status says %q", text)
	}

	// Groups have all their memory, and a running program continues, even with a longer checkpoint.
	must.Equal(t, r.State().Registers().Used(), 0)
	must.OK(t, store("m/0", r.State().LastSeqOf("m/0"), strings.Repeat("2", 500)))

	r.remove("m/**", false)
	must.OK(t, store("m/new", 0, "1"))
}
