package integration

import (
	"bytes"
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/client/machine"
	"chorale/node/choraletest"

	"pgregory.net/rapid"
)

var histories = flag.Int("histories", 24, "how many histories TestHistories runs; 4 with -short")

// journal is the state of the tests. It remembers every event, so a lost, repeated or moved one changes it. Its inputs
// are commands:
//
//	emit N             publish N outputs
//	set NAME MS COUNT  start a timer. When it fires, it publishes an output, and restarts itself COUNT times
//	cancel NAME
//	loop               publish "emit 1" as an input
type journal struct {
	Base    string // the topics are Base/in/* and Base/out
	Events  []string
	Repeats map[string]int
}

func journalOf(base string) func() *journal {
	return func() *journal { return &journal{Base: base, Repeats: map[string]int{}} }
}

// actions are the methods of Event.
type actions interface {
	Publish(client.Message)
	SetTimer(string, time.Time)
	CancelTimer(string)
}

func (j *journal) Apply(e *machine.Event) {
	if e.Deleted != nil {
		e.Payload = []byte(deletedCommand + e.Deleted.Filter)
	}
	j.handle(e, e.Delivery, e.Timer)
}

// deletedCommand, followed by the filter, is what a deletion means to a journal.
const deletedCommand = "emit 1 for deleting "

func (j *journal) handle(do actions, d client.Delivery, timer string) {
	event := fmt.Sprintf("%d %s %s%s", d.Seq, d.Time.Format(time.RFC3339Nano), timer, d.Payload)
	j.Events = append(j.Events, event)
	words := append(strings.Fields(string(d.Payload)), "", "", "", "")
	number := func(i int) int { n, _ := strconv.Atoi(words[i]); return n }
	switch {
	case timer != "":
		do.Publish(client.Message{Topic: j.Base + "/out", Payload: []byte(event)})
		if j.Repeats[timer] > 0 {
			j.Repeats[timer]--
			do.SetTimer(timer, d.Time.Add(3*time.Millisecond))
		}
	case words[0] == "emit":
		for i := range number(1) {
			do.Publish(client.Message{Topic: j.Base + "/out", Payload: fmt.Appendf(nil, "%d.%d of %d", d.Seq, i, len(j.Events))})
		}
	case words[0] == "set":
		j.Repeats[words[1]] = number(3)
		do.SetTimer(words[1], d.Time.Add(time.Duration(number(2))*time.Millisecond))
	case words[0] == "cancel":
		do.CancelTimer(words[1])
	case words[0] == "loop":
		do.Publish(client.Message{Topic: j.Base + "/in/loop", Payload: []byte("emit 1")})
	}
}

func (j *journal) Save(w io.Writer) error { return json.NewEncoder(w).Encode(j) }
func (j *journal) Load(r io.Reader) error { return json.NewDecoder(r).Decode(j) }

func (j *journal) String() string {
	var b bytes.Buffer
	j.Save(&b)
	return b.String()
}

func randomCommand(intN func(int) int) string {
	name := string(rune('a' + intN(4)))
	return []string{
		fmt.Sprint("emit ", intN(4)), "emit 1", "loop", "cancel " + name,
		fmt.Sprintf("set %s %d %d", name, 5*intN(8)-5, intN(3)), fmt.Sprintf("set %s 10 0", name),
	}[intN(6)]
}

// model is the naive runner: one instance that never stops, and keeps its timers in a map.
type model struct {
	state   *journal
	now     time.Time
	timers  map[string]time.Time
	outputs []string
}

func (m *model) Publish(out client.Message) {
	m.outputs = append(m.outputs, text(out.Topic, out.Payload))
}
func (m *model) CancelTimer(name string) { delete(m.timers, name) }

func (m *model) SetTimer(name string, at time.Time) {
	m.timers[name] = at
	if at.Before(m.now) {
		m.timers[name] = m.now
	}
}

func text(topic string, payload []byte) string { return topic + " " + string(payload) }

// runModel applies the messages up to a seq.
func runModel(base string, log []client.Delivery, until uint64) *model {
	m := &model{state: journalOf(base)(), timers: map[string]time.Time{}}
	for _, d := range log {
		if d.Seq > until {
			break
		}
		for len(m.timers) > 0 {
			first := slices.MinFunc(slices.Collect(maps.Keys(m.timers)), func(a, b string) int {
				return cmp.Or(m.timers[a].Compare(m.timers[b]), cmp.Compare(a, b))
			})
			if m.timers[first].After(d.Time) {
				break
			}
			m.now = m.timers[first]
			delete(m.timers, first)
			m.state.handle(m, client.Delivery{Seq: d.Seq, Time: m.now}, first)
		}
		m.now = d.Time.UTC()
		if strings.HasPrefix(d.Topic, base+"/in/") {
			d.Time = m.now
			m.state.handle(m, d, "")
		}
	}
	return m
}

// TestReplicaMatchesModel needs no cluster, so it can try many orders of deadlines, and times that go back.
func TestReplicaMatchesModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		intN := func(n int) int { return rapid.IntRange(0, n-1).Draw(t, "") }
		r, unsaved := machine.NewOffline(journalOf("t")()), machine.NewOffline(journalOf("t")())
		now := time.Unix(1e9, 0).In(time.FixedZone("east", 3600))
		var log []client.Delivery
		var outputs []string
		for seq := range uint64(intN(60)) {
			now = now.Add(time.Duration(5*intN(4)-5) * time.Millisecond)
			d := client.Delivery{Seq: seq + 1, Time: now} // a tick
			if intN(4) > 0 {
				d.Topic, d.Payload = "t/in/x", []byte(randomCommand(intN))
			}
			log = append(log, d)
			step, err := r.Step(d)
			must(t, err)
			for _, m := range step {
				outputs = append(outputs, text(m.Topic, m.Payload))
			}
			_, err = unsaved.Step(d)
			must(t, err)
			if intN(4) == 0 {
				var saved, other bytes.Buffer
				must(t, cmp.Or(r.Save(&saved), unsaved.Save(&other)))
				if !bytes.Equal(saved.Bytes(), other.Bytes()) {
					t.Fatalf("a replica that was loaded saves\n%q, and one that wasn't\n%q", &saved, &other)
				}
				r = machine.NewOffline(journalOf("")())
				must(t, r.Load(&saved))
			}
		}
		want := runModel("t", log, uint64(len(log)))
		if r.State().String() != want.state.String() || !slices.Equal(outputs, want.outputs) {
			t.Fatalf("got %v with outputs %q\nwant %v with %q", r.State(), outputs, want.state, want.outputs)
		}
	})
}

// TestHistories publishes and deletes random commands while instances start, stop, crash, take over and store
// snapshots. The outputs, and each state that Read or Replay has shown, must be those of the model.
func TestHistories(t *testing.T) {
	t.Parallel()
	cluster, count := choraletest.Start(t), *histories
	if testing.Short() {
		count = 4
	}
	var loaded, claims int
	for seed := range count {
		t.Run(fmt.Sprint("seed", seed), func(t *testing.T) {
			h := &randomHistory{fixture: fixtureIn(t, cluster), rng: rand.New(rand.NewPCG(uint64(seed), 0))}
			h.deletes = seed%2 == 1
			h.run()
			loaded, claims = loaded+h.loaded, claims+len(h.claims)
		})
	}
	t.Logf("%d histories had %d claims, and %d starts from a snapshot", count, claims, loaded)
}

type randomHistory struct {
	*fixture
	rng     *rand.Rand
	running []*instance[*journal]
	seen    map[uint64][]string // states by seq
	claims  map[uint64]bool
	loaded  int
	deletes bool
}

func (h *randomHistory) run() {
	h.seen, h.claims = map[uint64][]string{}, map[uint64]bool{}
	h.options.SnapshotInputs = 1 + h.rng.IntN(10)
	h.options.MaxOutputBytes = []int{1, 2000, 0}[h.rng.IntN(3)]
	if h.deletes { // a service never sees what was deleted before it existed
		h.running = append(h.running, h.start())
		h.running[0].awaitLive()
	}
	var last uint64
	for range 40 {
		switch n := h.rng.IntN(10); {
		case len(h.running) == 0 && n < 7, n == 0 && len(h.running) < 3:
			h.running = append(h.running, h.start())
		case n < 6 || len(h.running) == 0:
			var commands []string
			for range 1 + h.rng.IntN(5) {
				commands = append(commands, randomCommand(h.rng.IntN))
			}
			if h.deletes && h.rng.IntN(2) == 0 {
				last = h.sendAndDelete(h.rng.IntN(2) == 0, commands...)
			} else {
				last = h.send(commands...)
			}
		case n == 6:
			h.stopOne()
		case n == 7:
			h.observe(h.running[h.rng.IntN(len(h.running))], last)
		default:
			i := h.running[h.rng.IntN(len(h.running))]
			timers := i.Status().Timers
			i.await("a timer", func(s machine.Status) bool { return s.Timers == 0 || s.Timers != timers })
		}
	}
	// Whatever the timing was, each history has a takeover and a start from a snapshot.
	h.running = append(h.running, h.start())
	h.eventually("a snapshot", func() bool { return len(h.snapshots()) > 0 })
	for len(h.running) > 0 {
		h.stopOne()
	}
	h.running = append(h.running, h.start(), h.start())
	end := h.settle(h.running[0])
	for _, i := range h.running {
		h.observe(i, end)
		if i.Status().LoadedSeq == 0 {
			h.t.Error("an instance hasn't started from a snapshot")
		}
	}
	for len(h.running) > 0 {
		h.stopOne()
	}
	h.check(end)
}

// stopOne prefers the active instance. It stops it, or closes its client as a crash would.
func (h *randomHistory) stopOne() {
	if h.rng.IntN(4) > 0 || testing.Short() { // a member that stops while it joins can hold the slot for seconds
		h.eventually("all instances to join", func() bool {
			g, err := h.client.Group(h.ctx, h.options.Name, client.DescribeOptions{})
			return err == nil && len(g.Members) >= len(h.running)
		})
	}
	at := slices.IndexFunc(h.running, func(i *instance[*journal]) bool { return i.Status().Claim != 0 })
	if at < 0 || h.rng.IntN(4) == 0 {
		at = h.rng.IntN(len(h.running))
	}
	i := h.running[at]
	h.running = slices.Delete(h.running, at, at+1)
	s := i.Status()
	if s.Claim != 0 {
		h.claims[s.Claim] = true
	}
	if s.LoadedSeq != 0 {
		h.loaded++
	}
	if h.rng.IntN(2) == 0 {
		i.crash()
	} else {
		i.stop()
	}
}

func (h *randomHistory) observe(i *instance[*journal], minSeq uint64) {
	must(h.t, i.Read(h.ctx, minSeq, func(j *journal, seq uint64) {
		h.seen[seq] = append(h.seen[seq], j.String())
		if seq < minSeq {
			h.t.Errorf("Read has shown seq %d, want at least %d", seq, minSeq)
		}
	}))
}

func (h *randomHistory) check(end uint64) {
	log := h.log()
	h.checkOutputs()
	for i := 0; i < 4 && !h.deletes; i++ { // Replay gets no deleted messages
		seq := end - h.rng.Uint64N(end-log[0].Seq+1)
		state, err := machine.Replay(h.ctx, h.client, journalOf(h.base), h.options, seq)
		must(h.t, err)
		h.seen[seq] = append(h.seen[seq], state.String())
	}
	for seq, states := range h.seen {
		want := runModel(h.base, log, seq).state.String()
		for _, got := range states {
			if got != want {
				h.t.Fatalf("at seq %d:\ngot  %swant %s", seq, got, want)
			}
		}
	}
}
