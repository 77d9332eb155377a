package suite

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"chorale/client"
)

// A member is a driver that can work in a consumer group.
type member interface {
	// consume creates a group if necessary. It reports each message, and commits a copy in the topic Output. It returns
	// the error that ends it.
	consume(o consuming, report func(event)) event
}

type consuming struct{ Group, Filter, Output string }

// groups breaks the connections of a member. It stores each output once, and doesn't bring a deleted group back.
func groups(s *scene) {
	d, ok := s.dial().(member)
	if !ok {
		s.t.Skip("this client stores no outputs")
	}
	o := consuming{Group: s.root + "/group", Filter: s.root + "/in", Output: s.root + "/out"}
	s.expect(d.consume(consuming{Group: "foreign", Filter: o.Filter, Output: o.Output}, nil), event{Kind: denied})

	events := make(chan event, 100)
	go func() { events <- d.consume(o, func(e event) { events <- e }) }()
	var all []event
	for _, payload := range []string{"a", "b", "c"} {
		in := s.put(s.message("in", payload))
		out := event{Kind: delivered, message: s.message("out", payload)}
		s.admin(func(c *client.Client) error {
			m, err := c.Get(s.ctx, o.Output, client.GetOptions{})
			out.Seq = m.Seq
			if err == nil && out.Seq < in.Seq {
				return errors.New("the output is missing")
			}
			return err
		})
		all = append(all, in, out)
		s.relay.cut()
	}
	s.admin(func(c *client.Client) error {
		_, err := c.DeleteGroup(s.ctx, o.Group)
		return err
	})
	last := <-events
	for last.Kind == delivered { // the handler may get a message more than once
		last = <-events
	}
	s.expect(last, event{Kind: noGroup})
	s.holds(all...)
}

func (d goDriver) consume(o consuming, report func(event)) event {
	options := client.ConsumeOptions{Group: client.GroupOptions{Name: o.Group, Filters: []string{o.Filter}}}
	err := d.client.Consume(d.ctx, options, func(_ context.Context, in client.Input) ([]client.Message, error) {
		report(goDelivery(in.Delivery))
		return []client.Message{{Topic: o.Output, Payload: in.Payload}}, nil
	})
	return goFailure(errors.Join(err, d.ctx.Err()))
}

func (d *processDriver) consume(o consuming, report func(event)) event {
	return d.call(processCall{Name: "consume", Consuming: o}, report)
}

func (d *httpDriver) consume(o consuming, report func(event)) event { return d.join(o, nil, report) }

func (d sseDriver) consume(o consuming, report func(event)) event {
	return d.join(o, http.Header{"Accept": {"text/event-stream"}}, report)
}

// join gets the messages with the events of the group, and commits after each one.
func (d *httpDriver) join(o consuming, header http.Header, report func(event)) event {
	name := url.PathEscape(o.Group)
	for query := (url.Values{"filter": {o.Filter}}); ; {
		r, last := d.send("POST", "join/"+name+"?"+query.Encode(), header, nil)
		if r != nil {
			var committed uint64
			eachLine(r.Body, func(line string) {
				if line = strings.TrimPrefix(line, "data: "); !strings.HasPrefix(line, "{") {
					return
				}
				last = parse([]byte(line))
				commit := fmt.Sprintf("commit/%s?slot=%d&lease=%d", name, last.Slot, last.Lease)
				switch last.Event {
				case "joined":
					query = url.Values{"member_id": {last.MemberID}}
				case "leased":
					committed = last.Seq
				case "renew":
					d.call("POST", commit, nil, nil, 0)
				case "message":
					report(last.delivery())
					output, _ := json.Marshal(map[string]string{"topic": o.Output, "payload": last.Payload})
					commit += fmt.Sprintf("&after=%d&position=%s", committed, url.QueryEscape(last.Position))
					if d.call("POST", commit, nil, output, 0).Code == "" {
						committed = last.Seq
					}
				}
			})
			if last.Event != "error" {
				last = broken(io.ErrUnexpectedEOF)
			}
		}
		if !d.again(last) {
			return last.or(event{})
		}
	}
}
