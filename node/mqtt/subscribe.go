package mqtt

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/topic"
	"chorale/node/admission/budget"
	"chorale/node/mqtt/names"
	"chorale/node/mqtt/packet"
	"chorale/node/service"
)

// This file handles SUBSCRIBE and UNSUBSCRIBE. An ordinary filter gets the retained messages, and then new ones.
// A replay, $from/START/FILTER, begins in the past. A shared subscription, $share/NAME/FILTER, divides the messages
// among its clients.

const (
	replayPrefix = "$from/"
	sharePrefix  = "$share/"
	// maxStoredBytes limits the subscriptions in a session's register. Each counts storedBytes more than its two filters.
	maxStoredBytes, storedBytes = 56 << 10, 140
	// maxWild limits the subscriptions with wildcards in a session, because each message is compared with all of them.
	maxWild = 1000
	// subscriptionBaseBytes is about the memory of a subscription without its filters.
	subscriptionBaseBytes = 2 * budget.ListEntryBytes
)

// subscription is a filter of a session, with its options and its position.
type subscription struct {
	Text              string `json:"text"`   // as the client wrote it
	Filter            string `json:"filter"` // in Chorale's form, without a prefix
	QoS               byte   `json:"qos,omitzero"`
	NoLocal           bool   `json:"no_local,omitzero"`
	RetainAsPublished bool   `json:"as_published,omitzero"`
	ID                uint32 `json:"id,omitzero"`

	// After is the seq up to which its messages were sent, or are flights. See conn.notePositions.
	After uint64 `json:"after,omitzero"`
	// Since is the seq up to which deleted messages are no gap.
	Since uint64 `json:"since,omitzero"`
	// RetainedAt, if not 0, is the seq as of which the retained messages must still be sent. Those up to RetainedAfter
	// were sent.
	RetainedAt    uint64 `json:"retained_at,omitzero"`
	RetainedAfter uint64 `json:"retained_after,omitzero"`
	// Share is nil unless the subscription is shared. Its group then has the position.
	Share *membership `json:"share,omitzero"`

	postponed bool // its retained messages can't be read now, so live ones go first
	removed   bool // by the UNSUBSCRIBE that is being handled
}

func (s *subscription) replays() bool { return strings.HasPrefix(s.Text, replayPrefix) }

// matches reports whether a topic belongs to the subscription.
func (s *subscription) matches(name string) bool {
	return topic.Covers(s.Filter, name) && !names.Hidden(s.Filter, name)
}

func (s *subscription) chargedBytes() int64 {
	return int64(subscriptionBaseBytes + len(s.Text) + len(s.Filter))
}

func (s *subscription) wild() bool { return strings.Contains(s.Filter, "*") }

// subscriptionIndex finds and counts the subscriptions of a connection's session. Without it, each of the 10,000
// filters of a packet would visit up to 10,000 subscriptions.
type subscriptionIndex struct {
	byText map[string]*subscription
	totals subscriptionTotals
}

func newSubscriptionIndex(list []*subscription) subscriptionIndex {
	x := subscriptionIndex{byText: map[string]*subscription{}}
	for _, s := range list {
		x.add(s)
	}
	return x
}

func (x *subscriptionIndex) add(s *subscription) {
	x.byText[s.Text] = s
	x.totals = x.totals.with(s, 1)
}

func (x *subscriptionIndex) remove(s *subscription) {
	delete(x.byText, s.Text)
	x.totals = x.totals.with(s, -1)
}

// subscriptionTotals has what the limits of a session apply to.
type subscriptionTotals struct {
	wild, shares       int
	bytes, sharedBytes int // in the session's register: of all subscriptions, and of the shared ones
}

// with returns the totals after a subscription was added (n is 1) or removed (n is -1).
func (t subscriptionTotals) with(s *subscription, n int) subscriptionTotals {
	bytes := storedBytes + encodedBytes(s.Text) + encodedBytes(s.Filter)
	t.bytes += n * bytes
	if s.wild() {
		t.wild += n
	}
	if s.Share != nil {
		t.shares += n
		t.sharedBytes += n * bytes
	}
	return t
}

// subscribe handles a SUBSCRIBE. A new subscription begins after all messages that were acknowledged before.
func (c *conn) subscribe(ctx context.Context, p *packet.Subscribe) error {
	end, err := c.broker.backend.Sync(ctx)
	for retry := (retries{}); err != nil; end, err = c.broker.backend.Sync(ctx) {
		if !retry.await(ctx, err) {
			return err
		}
	}

	c.stopReading()
	answer, text := &packet.Suback{ID: p.ID}, ""
	for _, wanted := range p.Subscriptions {
		s, err := c.subscribeOne(ctx, wanted, p.Properties.SubscriptionIDs, end)
		e := explain(err, packet.TypeSuback)
		switch {
		case err == nil:
			answer.Reasons = append(answer.Reasons, packet.Reason(s.QoS))
		case refused(err), e != nil && (e.Reason == packet.TopicFilterInvalid || e.Reason == packet.QuotaExceeded):
			c.report(refusedSubscription, wanted.Filter, err)
			answer.Reasons, text = append(answer.Reasons, e.Reason), e.Text
		default:
			return topicError{err, wanted.Filter}
		}
	}

	// A persistent session must be saved before the SUBACK leaves. Ask only now, because a shared subscription saves the
	// session in between, which would clear the request.
	c.saveFirst()
	c.sendExplained(answer, &answer.Properties, text)
	c.subscriptionsChanged()
	return nil
}

// subscribeOne adds or replaces a subscription. One that is replaced keeps its position (section 3.8.4).
func (c *conn) subscribeOne(
	ctx context.Context, wanted packet.Subscription, ids []uint32, end uint64,
) (s *subscription, err error) {
	shared := strings.HasPrefix(wanted.Filter, sharePrefix)
	if shared && wanted.NoLocal {
		return nil, packet.Errorf(packet.ProtocolError, "a shared subscription must not have the option No Local")
	}

	s, exists := c.index.byText[wanted.Filter]
	if !exists {
		if s, err = c.newSubscription(ctx, wanted.Filter, end); err != nil {
			return nil, err
		}
	}

	s.QoS = wanted.QoS
	s.NoLocal = wanted.NoLocal
	s.RetainAsPublished = wanted.RetainAsPublished
	s.ID = 0
	if c.bridge { // its own messages must not return to it, and retained ones must stay retained on its side
		s.NoLocal, s.RetainAsPublished = !shared, true
	}
	if len(ids) > 0 {
		s.ID = ids[0]
	}

	switch handling := wanted.RetainHandling; {
	case shared: // another member may have to repeat a message
		s.QoS = min(s.QoS, 1)
	case s.replays():
	case handling == packet.SendRetained, handling == packet.SendRetainedIfNew && !exists:
		s.RetainedAt, s.RetainedAfter, c.failingSince = end, 0, time.Time{}
	}
	if exists {
		return s, nil
	}

	c.session.Subscriptions = append(c.session.Subscriptions, s)
	if shared {
		if err := c.save(ctx, func() ([]message.Write, error) { return c.enterShare(s, end) }); err != nil {
			c.session.Subscriptions = c.session.Subscriptions[:len(c.session.Subscriptions)-1]
			return nil, err
		}
		c.startShare(ctx, s)
	}
	c.index.add(s)
	return s, c.call.ChargeMemory(s.chargedBytes())
}

// newSubscription checks a filter, and finds its start.
func (c *conn) newSubscription(ctx context.Context, text string, end uint64) (s *subscription, err error) {
	s = &subscription{Text: text, After: end}
	filter, argument := text, ""
	for _, prefix := range []string{replayPrefix, sharePrefix} {
		if rest, ok := strings.CutPrefix(text, prefix); ok {
			argument, filter, _ = strings.Cut(rest, "/")
			nested := strings.HasPrefix(filter, replayPrefix) || strings.HasPrefix(filter, sharePrefix)
			wildName := prefix == sharePrefix && strings.ContainsAny(argument, "+#")
			if argument == "" || filter == "" || nested || wildName {
				return nil, packet.Errorf(packet.TopicFilterInvalid,
					"invalid filter %.80q: want either $share/NAME/FILTER or $from/START/FILTER", text)
			}
		}
	}

	s.Filter, err = names.Filter(filter)
	if err != nil {
		return nil, err
	}
	if _, err := service.CheckIntent.Do(ctx, c.caller, &service.Intent{Subscribe: s.Filter}); err != nil {
		return nil, err
	}

	if strings.HasPrefix(text, sharePrefix) {
		s.Share = &membership{Name: c.identity.Groups(s.Filter) + digest(argument, s.Filter)}
	}
	if err := c.checkCapacity(s); err != nil {
		return nil, err
	}
	if s.replays() {
		err = c.findStart(ctx, s, argument, end)
	}
	return s, err
}

// checkCapacity returns an error if the session can't have another subscription.
func (c *conn) checkCapacity(added *subscription) error {
	all := c.session.Subscriptions
	if len(all) >= topic.MaxFilters {
		return packet.Errorf(packet.QuotaExceeded, "a session can have %d subscriptions: use wildcards", topic.MaxFilters)
	}

	after := c.index.totals.with(added, 1)
	bytes := after.sharedBytes
	if c.persistent() {
		bytes = after.bytes
	}

	switch {
	case after.wild > maxWild:
		return packet.Errorf(packet.QuotaExceeded, "a session can have %d filters with wildcards: use wider ones", maxWild)
	case after.shares > maxShares:
		return packet.Errorf(packet.QuotaExceeded, "a session can have %d shared subscriptions: use wildcards", maxShares)
	case bytes > maxStoredBytes:
		return packet.Errorf(packet.QuotaExceeded,
			"the session has no capacity for more than its %d subscriptions: use wildcards, or a clean session", len(all))
	}
	return nil
}

// findStart sets the position of a replay. The start is "first", a seq, a time, or a negative duration.
func (c *conn) findStart(ctx context.Context, s *subscription, start string, end uint64) error {
	if seq, err := strconv.ParseUint(start, 10, 64); err == nil {
		if seq > end+1 {
			return packet.Errorf(packet.TopicFilterInvalid,
				"message %d is beyond the end of the stream: start at %d or earlier", seq, end+1)
		}
		s.After = max(seq, 1) - 1
		if err := c.broker.backend.CheckSeq(s.After); err != nil {
			return packet.Errorf(packet.TopicFilterInvalid, "%v", err)
		}
		return nil
	}

	q := &api.SubscribeRequest{Filters: []string{s.Filter}}
	if start == "first" {
		s.Since = end
	} else if t, ok := parseTime(start, c.broker.backend.Now()); ok {
		q.Start = &api.SubscribeRequest_FromTime{FromTime: api.Timestamp(max(t.UnixNano(), 1))}
	} else {
		return packet.Errorf(packet.TopicFilterInvalid, "invalid start %.40q: want first, a seq, "+
			"a time in the past such as 2026-01-31T12:00:00Z, or a duration such as -2h or -7d", start)
	}

	// Let a subscription find the start, and end it at its first frame.
	opened := false
	err := service.Subscribe.Do(ctx, c.caller, q, func(f *api.Frame) error {
		s.After, opened = min(f.Opened.AfterSeq, end), true
		return errEnough
	})
	if opened {
		return nil
	}
	return err
}

// parseTime reads a time that is not after now.
func parseTime(text string, now time.Time) (_ time.Time, ok bool) {
	t, err := time.Parse(time.RFC3339, text)
	if ago, relative := strings.CutPrefix(text, "-"); relative {
		var d time.Duration
		if days, ok := strings.CutSuffix(ago, "d"); ok {
			d, err = time.ParseDuration(days + "h")
			d = 24 * min(d, 50*365*time.Hour)
		} else {
			d, err = time.ParseDuration(ago)
		}
		t = now.Add(-d)
	}

	if t.Before(time.Unix(0, 0)) { // UnixNano could overflow
		t = time.Unix(0, 0)
	}
	return t, err == nil && !t.After(now)
}

// unsubscribe handles an UNSUBSCRIBE. Flights are still completed.
func (c *conn) unsubscribe(ctx context.Context, p *packet.Unsubscribe) error {
	c.stopReading()
	answer := &packet.Unsuback{ID: p.ID}
	for _, text := range p.Filters {
		s := c.index.byText[text]
		if s == nil {
			answer.Reasons = append(answer.Reasons, packet.NoSubscriptionExisted)
			continue
		}

		c.index.remove(s)
		s.removed = true
		c.call.Release(s.chargedBytes())
		c.saveFirst()
		if s.Share != nil {
			c.stopShare(s)
			c.mustSave = true // even if the session isn't persistent: its register keeps the shared subscription alive
		}
		answer.Reasons = append(answer.Reasons, packet.Success)
	}

	c.session.Subscriptions = slices.DeleteFunc(c.session.Subscriptions, func(s *subscription) bool { return s.removed })
	c.send(answer)
	c.subscriptionsChanged()
	return nil
}

// hasNoLocal reports whether the session's messages must name their sender.
func (s *session) hasNoLocal() bool {
	return slices.ContainsFunc(s.Subscriptions, func(s *subscription) bool { return s.NoLocal })
}

func (c *conn) subscriptionsChanged() {
	c.releaseLost() // after a restore, a subscription with QoS 2 needs the client's old packet IDs freed
	c.noLocal = c.session.hasNoLocal()
	c.needsFeed = true
	if client := c.described.Load(); client != nil {
		c.describe(*client)
	}
}
