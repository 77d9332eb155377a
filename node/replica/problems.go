package replica

import (
	"chorale/node/status"
)

// SetProblems replaces the problems of one kind that another part of the node has found. Call it without problems when
// they are over.
func (c *Conditions) SetProblems(kind status.Kind, problems ...status.Problem) {
	c.problems.Store(kind, problems)
}

// problems lists what is wrong with a node that has the given status.
func (r *Replica) problems(s *status.Status) (list []status.Problem) {
	add := func(kind status.Kind, severity status.Severity, summary, text string) {
		summary = string(s.ID) + " " + summary
		list = append(list, status.Problem{Kind: kind, Severity: severity, Summary: summary, Text: text})
	}
	if s.ClockWrong != "" {
		add(status.KindClockWrong, status.Warning, "has a wrong clock", s.ClockWrong)
	}
	for _, found := range r.conditions.problems.Range {
		list = append(list, found.([]status.Problem)...)
	}
	return list
}
