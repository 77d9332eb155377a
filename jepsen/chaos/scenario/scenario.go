// Package scenario reads, writes and shrinks scenario files. A scenario describes a run of chorale-chaos: the cluster,
// the traffic, and one line for each fault.
package scenario

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Syntax explains the format to users.
const Syntax = `A scenario file has one setting or fault per line. All settings are optional.

  # The leader is cut off, and then all machines lose power.
  seed      7                    decides all random choices
  nodes     3                    1 to 9
  rate      200                  messages per second
  payload   1000                 bytes per message
  duration  30s                  the run lasts at least this long
  soak      1h                   after the faults, look for leaks for this long
  flags     --tip-size 4MiB      more flags for "chorale serve"
  random    kill pause           add these faults at random; "all" means all that can run
                                 and that a cluster of this size can survive
  optional  transfer             the run can pass even if these faults never have an effect

  at 2s partition leader for=5s shape=apart progress=yes
  at 6s power all for=1s lose=drop
  repeat 10 every 15s            run the faults above 10 times in all

A fault's line is: at TIME FAULT [TARGET] [for=DURATION] [progress=yes] [OPTION=VALUE]...
The target is leader, follower, one, minority, majority, all, or names such as n1,n3.
Anything that you leave out is chosen at random, based on the seed. With progress=yes, the
cluster must acknowledge a new publish during the fault, and the fault lasts until then.`

// Scenario describes a run.
type Scenario struct {
	Seed     uint64
	Nodes    int
	Rate     int // messages per second
	Payload  int // bytes
	Duration time.Duration
	Soak     time.Duration // how long the traffic goes on after the faults
	Flags    []string      // for chorale serve
	Random   []string      // names of faults that are added at random
	Optional []string      // names of faults that need not have an effect
	Events   []Event       // sorted by At
}

// Event is one fault. Any event can be left out, because each event both injects its fault and undoes it.
type Event struct {
	At, For  time.Duration // For is 0 if it isn't chosen yet
	Fault    string
	Target   string
	Progress bool
	Options  map[string]string
}

// Default returns the scenario of an empty file.
func Default() Scenario { return Scenario{Seed: 1, Nodes: 3, Rate: 200, Payload: 1000} }

// Check returns an error if a setting is out of range.
func (s Scenario) Check() error {
	switch {
	case s.Nodes < 1 || s.Nodes > 9:
		return fmt.Errorf("nodes is %d: want 1 to 9", s.Nodes)
	case s.Rate < 1:
		return fmt.Errorf("rate is %d: want at least 1 message per second", s.Rate)
	case s.Payload < 0 || s.Payload > 256<<10:
		return fmt.Errorf("payload is %d: want 0 to %d bytes", s.Payload, 256<<10)
	case len(s.Random) > 0 && s.Duration <= 0:
		return errors.New("random faults need a duration, such as 30s")
	}
	return nil
}

// Parse reads a scenario. It doesn't check the names of faults, targets and options.
func Parse(text string) (Scenario, error) {
	s := Default()
	for i, line := range strings.Split(text, "\n") {
		line, _, _ = strings.Cut(line, "#")
		if words := strings.Fields(line); len(words) > 0 {
			if err := s.parseLine(words[0], words[1:]); err != nil {
				return s, fmt.Errorf("line %d: %w", i+1, err)
			}
		}
	}
	s.Sort()
	return s, nil
}

// Sort sorts the events by time.
func (s *Scenario) Sort() {
	slices.SortStableFunc(s.Events, func(a, b Event) int { return cmp.Compare(a.At, b.At) })
}

func (s *Scenario) parseLine(key string, words []string) (err error) {
	value := strings.Join(words, " ")
	numbers := map[string]*int{"nodes": &s.Nodes, "rate": &s.Rate, "payload": &s.Payload}
	switch key {
	case "seed":
		s.Seed, err = strconv.ParseUint(value, 10, 64)
	case "nodes", "rate", "payload":
		*numbers[key], err = strconv.Atoi(value)
	case "duration":
		s.Duration, err = parseDuration(value)
	case "soak":
		s.Soak, err = parseDuration(value)
	case "flags":
		s.Flags = append(s.Flags, words...)
	case "random":
		s.Random = append(s.Random, words...)
	case "optional":
		s.Optional = append(s.Optional, words...)
	case "at":
		var e Event
		err = e.parse(words)
		s.Events = append(s.Events, e)
	case "repeat":
		return s.repeat(words)
	default:
		return fmt.Errorf("unknown word %q: want seed, nodes, rate, payload, duration, soak, flags, random, optional, "+
			"at or repeat", key)
	}

	if errors.As(err, new(*strconv.NumError)) {
		return fmt.Errorf("%s %q: want a whole number", key, value)
	}
	return err
}

// maxEvents limits how many events a repeat line can produce.
const maxEvents = 10_000

// repeat handles the line "repeat COUNT every TIME". It adds later copies of the events that were read so far.
func (s *Scenario) repeat(words []string) error {
	if len(words) != 3 || words[1] != "every" {
		return errors.New("bad repeat line: want one such as \"repeat 10 every 15s\"")
	}
	round := s.Events
	if len(round) == 0 {
		return errors.New("nothing to repeat: put this line after the faults")
	}

	count, err := strconv.Atoi(words[0])
	if most := max(maxEvents/len(round), 1); err != nil || count < 1 || count > most {
		return fmt.Errorf("repeat %q: want a whole number from 1 to %d", words[0], most)
	}
	every, err := parseDuration(words[2])
	if err != nil {
		return err
	}

	for range count - 1 {
		round = slices.Clone(round)
		for i := range round {
			round[i].At += every
			if round[i].At < 0 { // overflow
				return fmt.Errorf("bad time %q: it is too long", words[2])
			}
		}
		s.Events = append(s.Events, round...)
	}
	return nil
}

func parseDuration(text string) (time.Duration, error) {
	d, err := time.ParseDuration(text)
	if err != nil || d < 0 {
		return 0, fmt.Errorf("bad time %q: want one such as 500ms, 2.5s or 1m", text)
	}
	return d, nil
}

func (e *Event) parse(words []string) (err error) {
	if len(words) < 2 {
		return errors.New("missing time or fault: want a line such as \"at 2s kill leader for=3s\"")
	}

	e.Fault = words[1]
	e.Options = map[string]string{}
	e.At, err = parseDuration(words[0])
	if err != nil {
		return err
	}

	for i, word := range words[2:] {
		switch key, value, ok := strings.Cut(word, "="); {
		case !ok && i == 0:
			e.Target = word
		case key == "" || value == "":
			return fmt.Errorf("bad option %q: want NAME=VALUE", word)
		case key == "for":
			e.For, err = parseDuration(value)
			if err != nil || e.For == 0 {
				return cmp.Or(err, errors.New("for is 0: want at least 1ms"))
			}
		case key == "progress":
			e.Progress = true
			if value != "yes" {
				return fmt.Errorf("bad option %q: want progress=yes, or leave it out", word)
			}
		default:
			e.Options[key] = value
		}
	}
	return nil
}

// String returns the event's line.
func (e Event) String() string { return fmt.Sprintf("at %v %s", e.At, e.Describe(e.Target)) }

// Describe returns the event's line without the time, and with another target.
func (e Event) Describe(target string) string {
	words := []string{e.Fault}
	if target != "" {
		words = append(words, target)
	}
	if e.For != 0 {
		words = append(words, fmt.Sprint("for=", e.For))
	}
	if e.Progress {
		words = append(words, "progress=yes")
	}
	for _, key := range slices.Sorted(maps.Keys(e.Options)) {
		words = append(words, key+"="+e.Options[key])
	}
	return strings.Join(words, " ")
}

// String returns the text that Parse reads.
func (s Scenario) String() string {
	out := fmt.Sprintf("seed %d\nnodes %d\nrate %d\npayload %d\nduration %v\n",
		s.Seed, s.Nodes, s.Rate, s.Payload, s.Duration)
	if s.Soak != 0 {
		out += fmt.Sprintf("soak %v\n", s.Soak)
	}
	if len(s.Flags) > 0 {
		out += "flags " + strings.Join(s.Flags, " ") + "\n"
	}
	if len(s.Random) > 0 {
		out += "random " + strings.Join(s.Random, " ") + "\n"
	}
	if len(s.Optional) > 0 {
		out += "optional " + strings.Join(s.Optional, " ") + "\n"
	}

	for _, e := range s.Events {
		out += e.String() + "\n"
	}
	return out
}
