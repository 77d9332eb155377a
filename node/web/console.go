package web

import (
	"cmp"
	"net/http"
	"strings"
	"time"

	"chorale/api"
	"chorale/node/service"
)

// This file has the operations that the console needs beyond publishing and reading: reports, members, settings and
// retention. Each handler parses the query, makes a call of package service, and replies with the result as JSON.

// maxListed is the largest number of entries that a client can request in a list of the console.
const maxListed = 1000

// maxAreas limits the detail of the console's map of topics. A subtree is shown if it has about 1/areas of the total.
const maxAreas = 500

func (x *exchange) whoami() error {
	x.w.Header().Set(sessionHeader, sessionTag(x.r))
	return x.replyObject(unary(x, service.GetCaller, &api.GetCallerRequest{}))
}

func (x *exchange) overview() error {
	seconds, err := x.number("seconds", 0, 3600)
	if err != nil {
		return err
	}

	q := &api.GetOverviewRequest{MaxAge: api.Duration(time.Duration(seconds) * time.Second)}
	return x.replyObject(unary(x, service.GetOverview, q))
}

func (x *exchange) subscriptions() error {
	limit, err := x.number("limit", 1, maxListed)
	plain, plainErr := x.flag("plain")
	if err := cmp.Or(err, plainErr); err != nil {
		return err
	}

	q := &api.ListSubscriptionsRequest{Limit: uint32(limit), Search: x.text("search"), Plain: plain}
	return x.replyObject(unary(x, service.ListSubscriptions, q))
}

func (x *exchange) tenants() error {
	return x.replyObject(unary(x, service.ListTenants, &api.ListTenantsRequest{}))
}

func (x *exchange) tree() error {
	limit, err := x.number("limit", 1, maxListed)
	areas, areasErr := x.number("areas", 1, maxAreas)
	if err := cmp.Or(err, areasErr); err != nil {
		return err
	}

	q := &api.BrowseTopicsRequest{
		Prefix: x.query.Get("prefix"), Search: x.text("search"), Order: x.text("order"), Limit: uint32(limit),
		First: x.text("first"), Last: x.text("last"), Areas: uint32(areas),
	}
	return x.replyObject(unary(x, service.BrowseTopics, q))
}

func (x *exchange) layout() error {
	seq, err := x.number("seq", 1, unlimited)
	if err != nil {
		return err
	}
	return x.replyObject(unary(x, service.GetLayout, &api.GetLayoutRequest{Seq: seq}))
}

func (x *exchange) members() error {
	return x.replyObject(unary(x, service.ListMembers, &api.ListMembersRequest{}))
}

func (x *exchange) changeMember() error {
	dryRun, err := x.flag("dry_run")
	if err != nil {
		return err
	}

	id := strings.ToValidUTF8(x.name, "?")
	switch change := x.query.Get("change"); {
	case dryRun && change != "remove":
		return invalid("dry_run can only be used with change=remove: leave out dry_run")
	case change == "drain":
		return x.done(unary(x, service.Drain, &api.DrainRequest{NodeId: id}))
	case change == "lead" && id != "":
		return x.done(unary(x, service.TransferLeadership, &api.TransferLeadershipRequest{NodeId: id}))
	case change == "remove", change == "force_remove", change == "promote", change == "demote":
		kind := api.ChangeMemberRequest_Change(api.ChangeMemberRequest_Change_value[strings.ToUpper(change)])
		q := &api.ChangeMemberRequest{Change: kind, NodeId: id, DryRun: dryRun}
		return x.done(unary(x, service.ChangeMember, q))
	default:
		return invalid("change = %.40q: want drain, lead, promote, demote or remove, and a node's ID in the path", change)
	}
}

func (x *exchange) settings() error {
	status, err := unary(x, service.GetStatus, &api.GetStatusRequest{})
	if err == nil && status.Settings == nil {
		return refuse(http.StatusServiceUnavailable, "UNAVAILABLE", "this node has no cluster yet: ask another one")
	}
	return x.replyObject(status.GetSettings(), err)
}

func (x *exchange) changeSettings() error {
	payload, payloadErr := x.size("payload_limit", 1)
	segment, segmentErr := x.size("segment_size", 1)
	topics, topicsErr := x.number("topic_limit", 1, unlimited)
	interval, intervalErr := x.duration("erase_interval")
	deadline, deadlineErr := x.duration("erase_wait")
	record, recordErr := x.flag("record_publisher")
	switch err := cmp.Or(payloadErr, segmentErr, topicsErr, intervalErr, deadlineErr, recordErr); {
	case err != nil:
		return err
	case cmp.Or(payload, segment, topics) == 0 && cmp.Or(interval, deadline) == 0 && !x.query.Has("record_publisher"):
		return invalid("the request changes nothing: " +
			"add erase_interval, erase_wait, payload_limit, record_publisher, segment_size or topic_limit")
	}

	q := &api.ChangeSettingsRequest{
		PayloadLimit: payload, SegmentSize: segment, TopicLimit: topics, EraseInterval: api.Duration(interval),
		EraseWait: api.Duration(deadline),
	}
	if x.query.Has("record_publisher") {
		q.RecordPublisher = &record
	}

	switch dryRun, err := x.flag("dry_run"); {
	case err != nil:
		return err
	case dryRun:
		return x.done(unary(x, service.TryChangeSettings, q))
	}
	return x.replyObject(unary(x, service.ChangeSettings, q))
}

func (x *exchange) retention() error {
	return x.replyObject(unary(x, service.GetRetention, &api.GetRetentionRequest{}))
}

// policy parses the parameters of a retention policy.
func (x *exchange) policy() (*api.RetentionPolicy, error) {
	filter, filterErr := x.onlyFilter()
	bytes, bytesErr := x.size("bytes", 1)
	last, lastErr := x.number("keep_last", 1, unlimited)
	age, ageErr := x.duration("age")
	switch err := cmp.Or(filterErr, bytesErr, lastErr, ageErr); {
	case err != nil:
		return nil, err
	case age == 0 && bytes == 0 && last == 0:
		return nil, invalid("the policy has no limit: add age, bytes or keep_last")
	}
	return &api.RetentionPolicy{Filter: filter, MaxAge: api.Duration(age), MaxBytes: bytes, KeepLast: last}, nil
}

func (x *exchange) onlyFilter() (string, error) {
	if len(x.query["filter"]) != 1 {
		return "", invalid("give exactly one filter: **, a subtree such as a/b/**, or a topic")
	}
	return x.text("filter"), nil
}

func (x *exchange) previewRetention() error {
	p, err := x.policy()
	if err != nil {
		return err
	}
	return x.replyObject(unary(x, service.PreviewRetention, &api.PreviewRetentionRequest{Policy: p}))
}

func (x *exchange) setRetention() error {
	p, err := x.policy()
	if err != nil {
		return err
	}
	return x.setPolicy(p)
}

func (x *exchange) deleteRetention() error {
	filter, err := x.onlyFilter()
	if err != nil {
		return err
	}
	return x.setPolicy(&api.RetentionPolicy{Filter: filter})
}

// setPolicy sets a policy, or removes it if it has no limit. It always sends the version of the policies, so that a
// request which reaches the leader late can't overwrite a newer change. If the client gave none, it reads the version.
func (x *exchange) setPolicy(p *api.RetentionPolicy) error {
	version, err := x.number("version", 1, unlimited)
	if err != nil {
		return err
	}
	if version == 0 {
		now, err := unary(x, service.GetRetention, &api.GetRetentionRequest{})
		if err != nil {
			return err
		}
		version = now.Version
	}

	q := &api.SetRetentionRequest{Policy: p, Version: version}
	return x.replyObject(unary(x, service.SetRetention, q))
}

// done replies without a body, unless the call has failed.
func (x *exchange) done(_ any, err error) error {
	if err == nil {
		x.w.WriteHeader(http.StatusNoContent)
	}
	return err
}
