package web

import (
	"cmp"
	"maps"
	"net/http"
	"slices"

	"chorale/api"
	"chorale/internal/topic"
	"chorale/node/service"

	"google.golang.org/protobuf/proto"
)

// This file serves short requests with one JSON answer: producers, the node's status, the cost of a read (explain), and
// the list of topics.
//
// Handlers that collect a stream into one answer pass each piece through kept, which charges it to the node's memory
// budget, and sets x.full if that fails.

// The number of entries in a page of topics.
const defaultPage, maxPage = 1000, 10_000

func (x *exchange) producer() error {
	return x.replyObject(unary(x, service.GetProducer, &api.GetProducerRequest{Producer: x.name}))
}

func (x *exchange) openProducer() error {
	instance, err := x.number("instance", 1, api.MaxInstance)
	if err != nil {
		return err
	}
	q := &api.OpenProducerRequest{Producer: x.name, Instance: instance}
	return x.replyObject(unary(x, service.OpenProducer, q))
}

func (x *exchange) status() error {
	membersOnly, err := x.flag("members_only")
	if err != nil {
		return err
	}
	return x.replyObject(unary(x, service.GetStatus, &api.GetStatusRequest{MembersOnly: membersOnly}))
}

func (x *exchange) explain() error {
	q, err := x.readRequest()
	if err != nil {
		return err
	}
	if q.GetFromLatest() {
		return invalid("from = latest can't be explained: use first, tip, a seq or a time")
	}

	all := &api.ExplainResponse{}
	return x.replyObject(all, stream(x, service.Explain, q, func(r *api.ExplainResponse) bool {
		proto.Merge(all, kept(x, r))
		return true
	}))
}

func (x *exchange) replyObject(m proto.Message, err error) error {
	if err != nil {
		return err
	}
	return x.replyJSON(http.StatusOK, api.Object(m))
}

// topics lists a page of topics. With a depth, it sums up those that share that many levels: at depth 1, a/x and a/y
// become the entry a.
func (x *exchange) topics() error {
	depth, depthErr := x.number("depth", 1, topic.MaxLevels)
	limit, limitErr := x.number("limit", 1, maxPage)
	if err := cmp.Or(depthErr, limitErr); err != nil {
		return err
	}

	size := int(cmp.Or(limit, defaultPage))
	after := x.query.Get("after")
	sums := map[string]*api.TopicStats{}
	q := &api.ListTopicsRequest{Filters: x.query["filter"]}
	err := stream(x, service.ListTopics, q, func(r *api.ListTopicsResponse) bool {
		for _, t := range r.Topics {
			switch name := topic.Head(t.Name, int(cmp.Or(depth, topic.MaxLevels))); {
			case name <= after:
			case depth == 0:
				sums[name] = kept(x, t)
			default:
				if sums[name] == nil {
					sums[name] = kept(x, &api.TopicStats{Name: name, Topics: new(uint64)})
				}
				addTopic(sums[name], t)
			}
		}

		// With a depth, read all topics, because those of one sum needn't be adjacent: "a" < "a-b" < "a/b".
		return depth > 0 || len(sums) <= size
	})
	if err != nil {
		return err
	}

	page := &api.ListTopicsResponse{}
	names := slices.Sorted(maps.Keys(sums))
	if len(names) > size {
		names = names[:size]
		page.Next = &names[size-1]
	}
	for _, name := range names {
		page.Topics = append(page.Topics, keptObject(x, sums[name]))
	}
	return x.replyObject(page, x.full)
}

// addTopic adds a topic to a sum.
func addTopic(sum, t *api.TopicStats) {
	*sum.Topics++
	sum.PublishedMessages += t.PublishedMessages
	sum.PublishedBytes += t.PublishedBytes
	sum.LastSeq = max(sum.LastSeq, t.LastSeq)
}
