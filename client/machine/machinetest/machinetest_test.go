package machinetest

import (
	"encoding/json"
	"fmt"
	"io"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/machine"
)

type state struct {
	Saved   int
	unsaved int
	apply   func(*state, *machine.Event)
}

func (s *state) Apply(e *machine.Event) { s.apply(s, e) }
func (s *state) Save(w io.Writer) error { return json.NewEncoder(w).Encode(s) }
func (s *state) Load(r io.Reader) error { return json.NewDecoder(r).Decode(s) }

func start(t testing.TB, apply func(*state, *machine.Event)) *Service[*state] {
	return New(t, func() *state { return &state{apply: apply} }, "in/*", "more/*/*")
}

func say(e *machine.Event, topic string, what any) {
	e.Publish(client.Message{Topic: topic, Payload: fmt.Append(nil, what)})
}

func TestEvents(t *testing.T) {
	s := start(t, func(_ *state, e *machine.Event) {
		switch {
		case e.Deleted != nil:
			say(e, "deleted/"+e.Topic, e.Deleted.Filter)
		case e.Timer != "":
			say(e, "in/again", e.Time.Format("15:04"))
		default:
			e.SetTimer("t", e.Time.Add(time.Minute))
		}
	})
	s.Send("in/a", "")
	s.Advance(150 * time.Second)
	s.Expect("in/again 00:01", "in/again 00:02")
	s.Delete("other/**")
	s.Delete("*/a/**")
	s.Expect("deleted/in/a in/a", "deleted/more/a more/a/*")
}

// failing records why a test has failed.
type failing struct {
	testing.TB
	why string
}

func (f *failing) Fatalf(format string, args ...any) {
	f.why = fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func TestFindsMistakes(t *testing.T) {
	shared := 0
	for want, apply := range map[string]func(*state, *machine.Event){
		"restarted publishes":    func(s *state, e *machine.Event) { s.unsaved++; say(e, "out", s.unsaved) },
		"restarted saves":        func(s *state, _ *machine.Event) { shared++; s.Saved = shared },
		"seq 1 of in/a: a panic": func(*state, *machine.Event) { panic("a bug") },
		"got the outputs":        func(_ *state, e *machine.Event) { say(e, "out", "") },
		"keep coming back":       func(_ *state, e *machine.Event) { say(e, "in/a", "") },
	} {
		f := &failing{TB: t}
		var running sync.WaitGroup
		running.Go(func() {
			s := start(f, apply)
			s.Send("in/a", "")
			s.Send("in/a", "")
			s.Expect()
		})
		running.Wait()
		if !strings.Contains(f.why, want) || strings.Contains(f.why, "%!") {
			t.Errorf("the test has failed with %q, want %q", f.why, want)
		}
	}
}
