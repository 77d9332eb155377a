package web

import (
	"cmp"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"chorale/api"
	"chorale/node/service"
)

// This file serves consumer groups. A member keeps a request to /v1/join open. Its events say which slots (shares of
// the group's topics) the member has leased, and carry their messages. The member reports its progress to /v1/commit.
//
// A group's name contains slashes, so it must end the path. That is why the paths are /v1/join/NAME and so on.

// startParameters lists the parameters that say where a group starts.
var startParameters = []string{"from", "after", "last", "position"}

// wantsLag is true by default, because a group's state depends on its lag.
func (x *exchange) wantsLag() (bool, error) {
	lag, err := x.flag("lag")
	return lag || !x.query.Has("lag"), err
}

func (x *exchange) groups() error {
	lag, lagErr := x.wantsLag()
	limit, err := x.number("limit", 1, maxPage)
	if err = cmp.Or(err, lagErr); err != nil {
		return err
	}

	size := int(cmp.Or(limit, defaultPage))
	last := x.query.Get("after")
	page := &api.ListGroupsResponse{}
	q := &api.ListGroupsRequest{Names: x.query["name"], Lag: lag, After: last}
	err = stream(x, service.ListGroups, q, func(r *api.ListGroupsResponse) bool {
		for _, g := range r.Groups {
			if len(page.Groups) == size {
				page.Next = &last
				return false
			}
			page.Groups = append(page.Groups, keptObject(x, g))
			last = g.Name
		}
		return true
	})
	return x.replyObject(page, err)
}

func (x *exchange) group() error {
	lag, err := x.wantsLag()
	if err != nil {
		return err
	}
	return x.replyObject(unary(x, service.GetGroup, &api.GetGroupRequest{Name: x.name, Lag: lag}))
}

func (x *exchange) createGroup() error {
	q, err := x.groupConfig()
	if err != nil {
		return err
	}
	return x.replyObject(unary(x, service.CreateGroup, q))
}

func (x *exchange) deleteGroup() error {
	return x.replyObject(unary(x, service.DeleteGroup, &api.DeleteGroupRequest{Name: x.name}))
}

func (x *exchange) seekGroup() error {
	c, err := x.groupConfig()
	if err != nil {
		return err
	}
	if c.Start == nil && len(c.Filters) == 0 {
		return invalid("the request changes nothing: add a start such as from=first, or filters")
	}

	q := &api.SeekGroupRequest{Name: c.Name, Start: c.Start, Filters: c.Filters}
	return x.replyObject(unary(x, service.SeekGroup, q))
}

func (x *exchange) previewSeek() error {
	c, err := x.groupConfig()
	if err != nil {
		return err
	}
	q := &api.SeekGroupRequest{Name: c.Name, Start: c.Start, Filters: c.Filters}
	return x.replyObject(unary(x, service.PreviewSeek, q))
}

func (x *exchange) previewSkip() error { return x.askSkip(service.PreviewSkip) }

func (x *exchange) skip() error { return x.askSkip(service.SkipInGroup) }

func (x *exchange) askSkip(call *service.Unary[api.SkipRequest, api.SkipResponse]) error {
	seq, seqErr := x.number("seq", 1, unlimited)
	gap, gapErr := x.flag("gap")
	keep, keepErr := x.flag("dead_letter")
	if err := cmp.Or(seqErr, gapErr, keepErr); err != nil {
		return err
	}

	q := &api.SkipRequest{Name: x.name, Seq: seq, Gap: gap, DeadLetter: keep}
	if x.query.Has("part") {
		q.Part = new(x.text("part"))
	}
	return x.replyObject(unary(x, call, q))
}

// groupConfig parses the parameters that define a group.
func (x *exchange) groupConfig() (*api.GroupConfig, error) {
	slots, slotsErr := x.number("slots", 1, math.MaxUint32)
	levels, levelsErr := x.number("key_levels", 0, math.MaxUint32)
	start, startErr := x.groupStart()
	return &api.GroupConfig{
		Name: x.name, Filters: x.query["filter"], Slots: uint32(slots), KeyLevels: uint32(levels), Start: start,
	}, cmp.Or(slotsErr, levelsErr, startErr)
}

// groupStart parses startParameters. It returns nil if there is none.
func (x *exchange) groupStart() (*api.GroupStart, error) {
	given := ""
	for _, key := range startParameters {
		if !x.query.Has(key) {
			continue
		}
		if given != "" {
			return nil, invalid("both %s and %s are given: leave out one of them", given, key)
		}
		given = key
	}

	switch given {
	case "position":
		return &api.GroupStart{Start: &api.GroupStart_Position{Position: x.query.Get(given)}}, nil
	case "after":
		seq, err := x.number(given, 0, unlimited)
		return &api.GroupStart{Start: &api.GroupStart_AfterSeq{AfterSeq: seq}}, err
	case "last":
		count, err := x.number(given, 0, unlimited)
		return &api.GroupStart{Start: &api.GroupStart_FromLast{FromLast: count}}, err
	case "from":
		q := &api.SubscribeRequest{}
		err := x.setStart(q, x.query.Get(given))
		return toGroupStart(q), err
	}
	return nil, nil
}

// toGroupStart converts what setStart has set.
func toGroupStart(q *api.SubscribeRequest) *api.GroupStart {
	out := &api.GroupStart{}
	switch s := q.Start.(type) {
	case *api.SubscribeRequest_AfterSeq:
		out.Start = &api.GroupStart_AfterSeq{AfterSeq: s.AfterSeq}
	case *api.SubscribeRequest_FromTime:
		out.Start = &api.GroupStart_FromTime{FromTime: s.FromTime}
	case *api.SubscribeRequest_FromTip:
		out.Start = &api.GroupStart_FromTip{FromTip: true}
	case *api.SubscribeRequest_FromLatest:
		out.Start = &api.GroupStart_FromLatest{FromLatest: true}
	}
	return out
}

// slot parses the parameters that limit a subscription to one slot. It returns nil if there is none.
func (x *exchange) slot() (*api.Slot, error) {
	if !slices.ContainsFunc([]string{"slot", "slots", "key_levels", "group", "lease"}, x.query.Has) {
		return nil, nil
	}
	if !x.query.Has("slot") || !x.query.Has("slots") {
		return nil, invalid("the slot is incomplete: give both slot and slots, as in the \"leased\" event that you got " +
			"after joining the group")
	}

	number, numberErr := x.number("slot", 0, math.MaxUint32)
	count, countErr := x.number("slots", 1, math.MaxUint32)
	levels, levelsErr := x.number("key_levels", 0, math.MaxUint32)
	lease, leaseErr := x.number("lease", 1, unlimited)
	if x.query.Has("group") != x.query.Has("lease") {
		return nil, invalid("the slot is incomplete: give both group and lease")
	}

	s := &api.Slot{
		Number: uint32(number), Count: uint32(count), KeyLevels: uint32(levels), Group: x.text("group"), Lease: lease,
	}
	return s, cmp.Or(numberErr, countErr, levelsErr, leaseErr)
}

// failure parses the parameters with which a commit reports that its slot is blocked. It returns nil if there is none.
func (x *exchange) failure() (*api.Failure, error) {
	if !x.query.Has("failed") {
		if slices.ContainsFunc([]string{"topic", "reason", "gap", "part"}, x.query.Has) {
			return nil, invalid("topic, reason, gap and part can only be used to report a failed message: add failed=SEQ, " +
				"or leave them out")
		}
		return nil, nil
	}

	seq, seqErr := x.number("failed", 0, unlimited)
	gap, gapErr := x.flag("gap")
	f := &api.Failure{Seq: seq, Topic: x.text("topic"), Reason: x.text("reason"), Gap: gap, Part: x.text("part")}
	return f, cmp.Or(seqErr, gapErr)
}

func (x *exchange) commit() error {
	if !x.query.Has("slot") || !x.query.Has("lease") {
		return invalid("missing slot or lease: copy both from the \"leased\" event that you got after joining the group")
	}

	slot, slotErr := x.number("slot", 0, math.MaxUint32)
	lease, leaseErr := x.number("lease", 1, unlimited)
	after, afterErr := x.number("after", 0, unlimited)
	release, releaseErr := x.flag("release")
	failure, failureErr := x.failure()
	letter, letterErr := x.number("letter", 1, unlimited)
	if err := cmp.Or(slotErr, leaseErr, afterErr, releaseErr, failureErr, letterErr); err != nil {
		return err
	}

	messages, err := x.batch()
	if err != nil {
		return err
	}

	q := &api.CommitRequest{
		Group: x.name, Slot: uint32(slot), Lease: lease, Position: x.query.Get("position"), Messages: messages,
		Release: release, Failure: failure, DeadLetter: x.query.Get("dead_letter"), Letter: letter,
	}
	if x.query.Has("after") {
		q.AfterSeq = &after
	}
	return x.replyObject(unary(x, service.Commit, q))
}

// join is a POST, although it streams like a subscription. A browser sends a GET with its cookie on behalf of any page
// of the same site, and a member takes slots away from the others.
func (x *exchange) join() error {
	q, err := x.joinRequest()
	if err != nil {
		return err
	}

	w := &eventWriter{x: x, format: x.streamType()}
	w.gzip, err = x.compressor()
	if err != nil {
		return err
	}
	return w.finish(stream(x, service.JoinGroup, q, w.takeJoined))
}

func (x *exchange) joinRequest() (q *api.JoinGroupRequest, err error) {
	q = &api.JoinGroupRequest{MemberName: x.query.Get("member"), MemberId: x.query.Get("member_id"), Deliver: true}
	q.Group, err = x.groupConfig()
	if err != nil {
		return nil, err
	}

	if x.query.Has("deliver") {
		q.Deliver, err = x.flag("deliver")
		if err != nil {
			return nil, err
		}
	}
	q.Text = q.Deliver
	q.DeadLetter = x.query.Get("dead_letter")

	var errs [4]error
	q.AllowGaps, errs[0] = x.flag("allow_gaps")
	q.Deletions, errs[1] = x.flag("deletions")
	q.KeepLayout, errs[2] = x.flag("keep_layout")
	q.Again, errs[3] = x.flag("again")
	if err := cmp.Or(errs[:]...); err != nil {
		return nil, err
	}
	if q.AllowGaps && !q.Deliver {
		return nil, invalid("allow_gaps has no effect with deliver=false: add it to your subscriptions")
	}

	if x.query.Has("only_slot") {
		slot, err := x.number("only_slot", 0, math.MaxUint32)
		if err != nil {
			return nil, err
		}
		q.OnlySlot = new(uint32(slot))
	}

	timeout, _ := x.duration("timeout") // an invalid one is 0
	if timeout < time.Millisecond && x.query.Has("timeout") {
		return nil, invalid("timeout = %.40q: want a duration such as 30s", x.query.Get("timeout"))
	}
	q.Timeout = api.Duration(timeout)
	q.Leases, err = parseLeases(x.query.Get("leases"))
	return q, err
}

// parseLeases parses a list such as 0:17,3:21.
func parseLeases(text string) (map[uint32]uint64, error) {
	if text == "" {
		return nil, nil
	}

	leases := map[uint32]uint64{}
	for pair := range strings.SplitSeq(text, ",") {
		left, right, _ := strings.Cut(pair, ":")
		slot, slotErr := strconv.ParseUint(left, 10, 32)
		lease, leaseErr := strconv.ParseUint(right, 10, 63)
		if _, repeated := leases[uint32(slot)]; slotErr != nil || leaseErr != nil || repeated {
			return nil, invalid("leases has %.40q: want SLOT:LEASE once for each slot, such as 0:17,3:21", pair)
		}
		leases[uint32(slot)] = lease
	}
	return leases, nil
}

// ofLease says which lease an event is about.
type ofLease struct {
	Slot  uint32 `json:"slot"`
	Lease uint64 `json:"lease"`
}

func (c ofLease) with(fields map[string]any) map[string]any {
	fields["slot"], fields["lease"] = c.Slot, c.Lease
	return fields
}

// takeJoined writes a response of JoinGroup, and reports whether the call continues.
// An empty response only shows that the node is alive.
func (w *eventWriter) takeJoined(r *api.JoinGroupResponse) bool {
	switch {
	case r.Joined != nil:
		w.addObject("joined", api.Object(r.Joined))
	case r.Event != nil:
		e := r.Event
		fields := map[string]any{}
		if e.Kind == api.SlotEvent_LEASED {
			fields = map[string]any{
				"slots": e.Slot.GetCount(), "key_levels": e.Slot.GetKeyLevels(),
				"filters": e.Filters, "position": e.Position, "seq": e.Seq,
			}
		}
		if e.OneByOne {
			fields["one_by_one"] = true
		}
		w.addObject(strings.ToLower(e.Kind.String()), ofLease{e.Slot.GetNumber(), e.Lease}.with(fields))
	case r.Retry != nil:
		w.addRetry(r.Retry)
	case r.Delivered != nil:
		w.addDelivered(ofLease{r.Delivered.Slot, r.Delivered.Lease}, r.Delivered.Read)
	default:
		w.addObject("alive", map[string]any{})
	}

	w.flush(false)
	return !w.broken
}

// addDelivered adds the gaps, deletions and messages of a lease, and how far the node has read.
func (w *eventWriter) addDelivered(c ofLease, r *api.ReadResponse) {
	pending := reports{gaps: r.Expired, deletions: r.Deletions}
	seq := uint64(0) // of the last message
	addEvents := func(until uint64) {
		for event, fields, _ := pending.next(until); fields != nil; event, fields, _ = pending.next(until) {
			w.addObject(event, c.with(fields))
		}
	}

	for _, m := range r.Messages {
		seq = m.Seq
		addEvents(seq)
		w.add("message", struct {
			messageEvent
			ofLease
		}{messageEvent{"message", m.JSON()}, c})
	}
	addEvents(math.MaxUint64)

	if len(r.Messages) == 0 || r.ScannedSeq > seq || r.Throttled != "" {
		w.add("progress", struct {
			progress
			ofLease
		}{progress{Event: "progress", Seq: r.ScannedSeq, TipSeq: &r.TipSeq, Position: r.Position, Throttled: r.Throttled}, c})
	}
}
