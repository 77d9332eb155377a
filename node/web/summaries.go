package web

import (
	"cmp"
	"slices"
	"strings"

	"chorale/api"
	"chorale/node/service"
)

// This file sums up consumer groups for the console, and lists those with problems first.

// summaryFilters is how many of a group's filters its summary shows.
const summaryFilters = 3

func summarize(g *api.Group) *api.GroupSummary {
	s := &api.GroupSummary{
		Name: g.Name, Filters: g.Filters[:min(len(g.Filters), summaryFilters)], FilterCount: uint32(len(g.Filters)),
		State: g.State, Slots: uint32(len(g.Slots)), Members: uint32(len(g.Members)), Lag: g.Lag,
	}

	for _, slot := range g.Slots {
		if slot.State == api.Group_STUCK {
			s.StuckSlots++
		}
	}
	for _, m := range g.Members {
		if len(m.Slots) == 0 {
			s.Standbys++
		}
	}
	return s
}

// byUrgency puts the groups first that lose messages to retention. It then sorts by state, and by the age of the lag.
// Groups that are OK are sorted by name, so that they don't change places all the time.
// The worst loss has the highest number, but the worst state has the lowest.
func byUrgency(a, b *api.GroupSummary) int {
	order := cmp.Or(cmp.Compare(b.Lag.GetLoss(), a.Lag.GetLoss()), cmp.Compare(a.State, b.State))
	if order == 0 && a.State != api.Group_OK {
		order = cmp.Compare(b.Lag.GetAge().AsDuration(), a.Lag.GetAge().AsDuration())
	}
	return cmp.Or(order, strings.Compare(a.Name, b.Name))
}

func (x *exchange) groupSummaries() error {
	limit, err := x.number("limit", 1, maxListed)
	if err != nil {
		return err
	}
	text := x.query.Get("state")
	state := api.Group_State(api.Group_State_value[strings.ToUpper(text)])
	if text != "" && state == api.Group_STATE_UNSPECIFIED {
		return invalid("state = %.40q: want stuck, stopped, dead_letters, behind, unknown, idle or ok", text)
	}

	list := &api.GroupSummaries{States: map[string]uint64{}}
	err = x.searchGroups(x.text("search"), func(g *api.Group) {
		list.Total++
		list.States[strings.ToLower(g.State.String())]++
		if g.Lag.GetLoss() != api.Lag_NONE {
			list.AtRisk++
		}
		if text == "" || g.State == state {
			list.Groups = append(list.Groups, kept(x, summarize(g)))
		}
	})

	slices.SortFunc(list.Groups, byUrgency)
	list.Groups = list.Groups[:min(len(list.Groups), cmp.Or(int(limit), 100))]
	return x.replyObject(list, err)
}

// searchGroups calls take for each group whose name, filters or members contain the text, ignoring case. It measures
// the lag of only those groups, because a measurement can read files, and uses the caller's quotas.
func (x *exchange) searchGroups(text string, take func(*api.Group)) error {
	each := func(q *api.ListGroupsRequest, take func(*api.Group)) error {
		return stream(x, service.ListGroups, q, func(r *api.ListGroupsResponse) bool {
			for _, g := range r.Groups {
				take(g)
			}
			return true
		})
	}

	if text == "" {
		return each(&api.ListGroupsRequest{Lag: true}, take)
	}

	text = strings.ToLower(text)
	has := func(field string) bool { return strings.Contains(strings.ToLower(field), text) }
	named := func(m *api.GroupMember) bool { return has(m.Name) }
	var names []string
	err := each(&api.ListGroupsRequest{}, func(g *api.Group) {
		if has(g.Name) || slices.ContainsFunc(g.Filters, has) || slices.ContainsFunc(g.Members, named) {
			names = append(names, g.Name)
		}
	})
	if err != nil {
		return err
	}

	const namesPerCall = 100 // ListGroups refuses more
	for some := range slices.Chunk(names, namesPerCall) {
		if err := each(&api.ListGroupsRequest{Names: some, Lag: true}, take); err != nil {
			return err
		}
	}
	return nil
}
