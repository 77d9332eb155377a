package scenario

import (
	"slices"
	"time"
)

// shortPause is the time between events after Shrink has moved them together.
const shortPause = 2 * time.Second

// Shrink returns a smaller scenario that still fails. It removes halves of the events, then quarters and so on, down to
// single events. Then it shortens the pauses between them. If stillFails returns an error, Shrink returns it
// with the smallest scenario so far.
//
// "chorale-chaos shrink" uses it to find the faults that cause a failure. Any event can be removed, because each one
// both injects its fault and undoes it. Duration is only the least length of a run, so 0 ends it with its last fault.
func Shrink(s Scenario, stillFails func(Scenario) (bool, error)) (Scenario, error) {
	try := func(smaller Scenario) (ok bool, err error) {
		if ok, err = stillFails(smaller); ok {
			s = smaller
		}
		return ok, err
	}

	for size := len(s.Events); size > 0; {
		size = (size + 1) / 2
		for end := len(s.Events); end > 0; end -= size { // from the last event, so that the run gets shorter
			smaller := s
			smaller.Duration = 0
			smaller.Events = slices.Delete(slices.Clone(s.Events), max(end-size, 0), end)
			if len(smaller.Events) == 0 {
				smaller.Duration = s.end() // the traffic alone may cause the failure, so give it time
			}
			if _, err := try(smaller); err != nil {
				return s, err
			}
		}
		if size == 1 {
			break
		}
	}

	if closer := s.withoutPauses(); closer.end() < s.end() && len(s.Events) > 0 {
		_, err := try(closer)
		return s, err
	}
	return s, nil
}

// end returns when the traffic and all faults have ended.
func (s Scenario) end() time.Duration {
	end := s.Duration
	for _, e := range s.Events {
		end = max(end, e.At+e.For)
	}
	return end
}

// withoutPauses shortens the times without faults to shortPause.
func (s Scenario) withoutPauses() Scenario {
	s.Duration = 0
	s.Events = slices.Clone(s.Events)

	var end, saved time.Duration
	for i, e := range s.Events {
		saved += max(e.At-end-shortPause, 0)
		end = max(end, e.At+e.For)
		s.Events[i].At -= saved
	}
	return s
}
