package integration

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"chorale/client"
	"chorale/client/machine"
)

func TestObstacles(t *testing.T) {
	tests := map[string]func(*fixture){"a panic": badInput("a bug", bug)}
	if !testing.Short() {
		tests["an invalid output"] = badInput("Publish", func(e *machine.Event) { e.Publish(client.Message{Topic: "a//b"}) })
		tests["a refused output"] = badInput("refused", tooLarge)
		tests["a timer that panics"] = badTimer(bug)
		tests["a timer's refused output"] = badTimer(tooLarge)
		tests["a refused output in the backlog"] = refusedInBacklog
		tests["a deletion that panics"] = badDeletion
		tests["a corrected program takes over"] = correctedProgram
	}
	scenarios(t, tests)
}

func bug(*machine.Event) { panic("a bug") }

func tooLarge(e *machine.Event) { e.Publish(client.Message{Topic: "a", Payload: make([]byte, 2<<20)}) }

// failingAt returns a state that fails at inputs, timers and deletions with the word, after it has applied them.
func failingAt(word string, fail func(*machine.Event)) hooked {
	return hooked{apply: func(e *machine.Event) {
		if e.Timer == word || slices.Contains(strings.Fields(string(e.Payload)), word) && e.Payload[0] == 'e' {
			fail(e)
		}
	}}
}

func badInput(reason string, fail func(*machine.Event)) func(*fixture) {
	return func(f *fixture) {
		state := failingAt("bad", fail)
		active := f.startHooked(state)
		active.awaitSnapshot(0)
		standby := f.startHooked(state)
		f.send("emit 1", "emit 1", "emit 1 bad", "emit 1")
		bad := f.read(f.base + "/in/x")[2]
		shown := f.failure(reason)
		if shown.Seq != bad.Seq || shown.Topic != bad.Topic || len(f.outputs()) != 2 {
			f.t.Fatalf("got %+v and the outputs %q, want a stop at seq %d", shown, f.outputs(), bad.Seq)
		}
		if s := active.Status(); s.ProblemSeq != bad.Seq || !strings.Contains(s.Problem, bad.Topic) {
			f.t.Errorf("got %+v", s)
		}
		f.skipped = append(f.skipped, f.skip(reason).Seq)
		standby.awaitSnapshot(bad.Seq)
		f.settle(active)
		f.checkOutputs()
		f.checkState(active)
		f.checkState(standby)
		f.options.Version = "2"
		f.checkState(f.startHooked(state))
	}
}

// badTimer lets one input fire three timers. A skip must lose only the one that fails.
func badTimer(fail func(*machine.Event)) func(*fixture) {
	return func(f *fixture) {
		state := failingAt("bad", fail)
		failing := state.apply
		state.apply = func(e *machine.Event) {
			failing(e)
			for _, name := range []string{"a", "bad", "c"} {
				if string(e.Payload) == "three" {
					e.SetTimer(name, e.Time)
				}
			}
		}
		f.send("three", "emit 1")
		i := f.startHooked(state)
		f.skip(`the timer "bad"`)
		f.settle(i)
		if got := f.outputs(); len(got) != 3 || strings.Contains(fmt.Sprint(got), "bad") {
			f.t.Errorf("got %q, want the outputs of two timers and the input", got)
		}
	}
}

// refusedInBacklog fails at an event of which some outputs are stored already. So the state must keep it.
func refusedInBacklog(f *fixture) {
	f.send("emit 1 bad", "emit 1")
	i := f.startHooked(failingAt("bad", func(e *machine.Event) {
		e.Publish(client.Message{Topic: "a", Payload: make([]byte, maxStepBytes)})
	}))
	f.skip("refused")
	f.settle(i)
	f.checkOutputs()
	f.checkState(i)
}

func badDeletion(f *fixture) {
	i := f.startHooked(failingAt("deleting", bug))
	i.awaitSnapshot(0)
	seq := f.sendAndDelete(false, "emit 1")
	f.skip("a deletion")
	f.skipped = append(f.skipped, seq)
	f.awaitHold(seq)
	f.checkOutputs()
	f.checkState(i)
}

func correctedProgram(f *fixture) {
	f.send("emit 1", "emit 1 bad")
	f.startHooked(failingAt("bad", bug))
	f.failure("a bug")
	f.options.Version = "2"
	f.settle(f.start())
	f.checkOutputs()
	if slot, err := f.slot(); err != nil || slot.Failure != nil {
		f.t.Errorf("got %+v, %v, want no failure", slot, err)
	}
}

func TestMistakes(t *testing.T) {
	for text, apply := range map[string]func(*machine.Event){
		"Publish":         func(e *machine.Event) { e.Publish(client.Message{Topic: "a//b"}) },
		"reserved":        func(e *machine.Event) { e.Publish(client.Message{Topic: "_services/a/_ticks"}) },
		"condition":       func(e *machine.Event) { e.Publish(client.Message{Topic: "a", ExpectedLastSeq: new(uint64)}) },
		"has a condition": func(e *machine.Event) { e.Publish(client.Message{Topic: "a", Unchanged: new(client.Unchanged)}) },
		"SetTimer":        func(e *machine.Event) { e.SetTimer("", e.Time) },
	} {
		o := machine.NewOffline(&hooked{journal: journalOf("t")(), apply: apply})
		_, err := o.Step(client.Delivery{Seq: 7, Topic: "t/in"})
		if got := fmt.Sprint(err); !strings.Contains(got, text) || !strings.Contains(got, "seq 7 of t/in") {
			t.Errorf("got %v, want an error with %q", err, text)
		}
	}
}
