//go:build linux

package chaos

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"chorale/jepsen/chaos/faults"
	"chorale/jepsen/chaos/scenario"
	"chorale/jepsen/chaos/testbed"
)

// ErrUnavailable is returned by Plan if a scenario has a fault that can't run on this machine or cluster.
var ErrUnavailable = errors.New("can't run here")

// Plan checks a scenario, and makes all choices that it leaves open. Planning the result again changes nothing.
//
// The result is plain data, so a user can repeat, edit or shrink a failed run. Targets such as "leader" stay open until
// the fault starts. An attached cluster (c.Attach) is an existing one, which the tool hasn't started.
func Plan(s scenario.Scenario, c testbed.Config) (scenario.Scenario, error) {
	if err := s.Check(); err != nil {
		return s, err
	}
	if s.Soak > 0 && c.Attach != nil {
		return s, fmt.Errorf("a soak %w: the tool can't measure the processes of an attached cluster", ErrUnavailable)
	}
	if s.Soak == 0 && c.Alerts != "" {
		return s, errors.New("--alerts needs a soak, because faults may cause alerts: add --soak")
	}

	var random []*faults.Fault
	for _, name := range s.Random {
		if name == "all" {
			random = append(random, slices.DeleteFunc(faults.All(), func(f *faults.Fault) bool {
				// A fatal fault destroys all copies of some messages, so no cluster could pass.
				return f.Fatal || obstacle(f, s.Nodes, c) != nil
			})...)
			continue
		}
		f, err := available(name, c)
		if err != nil {
			return s, err
		}
		random = append(random, f)
	}

	rng := rand.New(rand.NewPCG(s.Seed, 1))
	drawn := draw(random, s.Duration, c, rng)
	s.Optional = optional(s, drawn)
	for _, name := range s.Optional {
		if _, err := faults.Named(name); err != nil {
			return s, fmt.Errorf("optional: %w", err)
		}
	}

	s.Events = slices.Concat(s.Events, drawn)
	s.Random = nil
	s.Sort()
	for i, e := range s.Events {
		var err error
		s.Events[i], err = complete(e, s.Nodes, c, rng)
		if err != nil {
			return s, fmt.Errorf("%v: %w", e, err)
		}
	}
	return s, nil
}

// LeftOut says which faults "random all" leaves out because they can't run here. It returns one line per reason.
func LeftOut(s scenario.Scenario, c testbed.Config) (lines []string) {
	if !slices.Contains(s.Random, "all") {
		return nil
	}

	names := map[string][]string{} // by reason
	for _, f := range faults.All() {
		if err := obstacle(f, s.Nodes, c); err != nil && !f.Fatal {
			names[err.Error()] = append(names[err.Error()], f.Name)
		}
	}

	for _, reason := range slices.Sorted(maps.Keys(names)) {
		lines = append(lines, strings.Join(names[reason], ", ")+": "+reason)
	}
	return lines
}

// obstacle returns why a fault can't run on this machine or cluster, or nil if it can.
func obstacle(f *faults.Fault, nodes int, c testbed.Config) error {
	if nodes < f.MinNodes {
		return fmt.Errorf("it needs at least %d nodes", f.MinNodes)
	}
	return c.Lacks(f.Needs)
}

// optional returns s.Optional, and the faults that only "random all" has drawn. The user hasn't asked for those by
// name, and in a long list, one often finds nothing to break.
// A run can't pass if a fault that isn't optional never has an effect.
func optional(s scenario.Scenario, drawn []scenario.Event) []string {
	names := slices.Clone(s.Optional)
	for _, e := range drawn {
		same := func(other scenario.Event) bool { return other.Fault == e.Fault }
		if !slices.Contains(s.Random, e.Fault) && !slices.ContainsFunc(s.Events, same) {
			names = append(names, e.Fault)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func available(name string, c testbed.Config) (*faults.Fault, error) {
	f, err := faults.Named(name)
	if err != nil {
		return nil, err
	}
	if err := c.Lacks(f.Needs); err != nil {
		return nil, fmt.Errorf("the fault %s %w: %w", name, ErrUnavailable, err)
	}
	return f, nil
}

// between returns a random multiple of 100 ms from low to high.
func between(rng *rand.Rand, low, high time.Duration) time.Duration {
	const step = 100 * time.Millisecond
	return low + time.Duration(rng.Int64N(int64((high-low)/step)+1))*step
}

func pick[T any](rng *rand.Rand, list []T) T { return list[rng.IntN(len(list))] }

// draw fills a duration with rounds of one to three overlapping faults, and quiet periods between them. The faults in
// the list take turns at being the first fault of a round, in random order. If the run has an application, every
// second round begins with a fault that hits it. On an attached cluster, only one fault of a round hits nodes.
func draw(list []*faults.Fault, duration time.Duration, c testbed.Config, rng *rand.Rand) (out []scenario.Event) {
	decks := []*deck{{faults: list}}
	own := slices.DeleteFunc(slices.Clone(list), func(f *faults.Fault) bool { return !f.HitsConsumer() })
	if c.Application != nil && len(own) > 0 {
		decks = append(decks, &deck{faults: own})
	}

	for at := 2 * time.Second; len(list) > 0 && at < duration; at += between(rng, time.Second, 3*time.Second) {
		round := []*faults.Fault{decks[0].next(rng)}
		slices.Reverse(decks) // the other deck begins the next round
		for range rng.IntN(3) {
			f := pick(rng, list)
			// A fault is marked Alone if even a correct cluster may fail when it overlaps with others.
			alone := f.Alone || round[0].Alone
			hooksOverlap := c.Attach != nil && f.HitsNodes() && slices.ContainsFunc(round, (*faults.Fault).HitsNodes)
			if !alone && !hooksOverlap && !slices.Contains(round, f) {
				round = append(round, f)
			}
		}

		begin := at
		for _, f := range round {
			e := scenario.Event{At: begin, For: between(rng, 500*time.Millisecond, f.Longest), Fault: f.Name}
			out = append(out, e)
			at = max(at, e.At+e.For)
			begin += between(rng, 100*time.Millisecond, e.For)
		}
	}
	return out
}

// deck deals faults in random order, each once before any comes again.
type deck struct {
	faults []*faults.Fault
	order  []int
}

func (d *deck) next(rng *rand.Rand) *faults.Fault {
	if len(d.order) == 0 {
		d.order = rng.Perm(len(d.faults))
	}
	f := d.faults[d.order[0]]
	d.order = d.order[1:]
	return f
}

// complete checks an event, and chooses its target, duration and options at random if they are missing.
func complete(e scenario.Event, nodes int, c testbed.Config, rng *rand.Rand) (scenario.Event, error) {
	f, err := available(e.Fault, c)
	switch {
	case err != nil:
		return e, err
	case nodes < f.MinNodes:
		return e, fmt.Errorf("the fault %s needs at least %d nodes", f.Name, f.MinNodes)
	case len(f.Targets) == 0 && e.Target != "":
		return e, fmt.Errorf("the fault %s has no target", f.Name)
	case len(f.Targets) > 0 && e.Target == "":
		e.Target = pick(rng, f.Targets)
		// the names of an attached cluster aren't known yet
	case e.Target != "" && !slices.Contains(roles, e.Target) && c.Attach == nil:
		var names []string
		for i := range nodes {
			names = append(names, fmt.Sprintf("n%d", i+1))
		}
		if _, err := named(e.Target, names); err != nil {
			return e, err
		}
	}

	if e.For == 0 {
		e.For = between(rng, 500*time.Millisecond, f.Longest)
	}

	given := maps.Clone(e.Options) // what is left in the end is unknown
	known := []string{"for", "progress"}
	e.Options = map[string]string{}
	for _, o := range f.Options {
		if o.Name == faults.ConsumerOption {
			o.Values = c.Programs()
			// A scenario for the tool's consumers works for an application, too.
			if i := slices.Index(testbed.ConsumerNames, given[o.Name]); i >= 0 {
				given[o.Name] = o.Values[i%len(o.Values)]
			}
		}

		value := cmp.Or(given[o.Name], pick(rng, o.Values))
		if o.Check != nil {
			err = o.Check(value)
		} else if !slices.Contains(o.Values, value) {
			err = fmt.Errorf("want %s", strings.Join(slices.Compact(slices.Clone(o.Values)), ", "))
		}
		if err != nil {
			return e, fmt.Errorf("bad option %s=%s: %w", o.Name, value, err)
		}

		e.Options[o.Name] = value
		known = append(known, o.Name)
		delete(given, o.Name)
	}

	if len(given) > 0 {
		return e, fmt.Errorf("unknown option %q: want %s",
			slices.Min(slices.Collect(maps.Keys(given))), strings.Join(known, ", "))
	}
	return e, nil
}
