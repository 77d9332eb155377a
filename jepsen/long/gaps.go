package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/internal/wait"
	"chorale/jepsen/check/model"
)

const (
	gapTopics = "long/gaps/"
	// briefTopics keep only briefBytes. The other topics below gapTopics expire with the whole stream.
	briefTopics = gapTopics + "brief/"
	briefBytes  = 4 << 10

	gapsEvery, gapsPerRound = 2 * time.Second, 20
)

var (
	gapNames   = []string{"kept/x", "kept/y", "kept/x/deep", "brief/x", "brief/y"}
	gapFilters = []string{"**", "kept/**", "*/x", "kept/*/deep", "brief/**", "brief/y", "none"}
)

// stored is an acknowledged message.
type stored struct {
	seq   uint64
	topic string
}

// readGaps publishes to topics whose messages expire, and reads them from places in the past. It knows each message of
// these topics, so it is stricter than check.Reads: a gap must end at a missing message of its topic.
func (r *rig) readGaps(ctx context.Context) error {
	c, err := r.dial(r.cluster, r.tokens["operator"])
	if err != nil {
		return err
	}
	defer c.Close()
	p, err := c.Publisher(client.PublisherOptions{GiveUpAfter: patience})
	if err != nil {
		return err
	}
	var stream []stored
	remembered := int(r.Retention*3/2/gapsEvery) * gapsPerRound
	r.did("exact gap", 0)
	for tick := time.Tick(gapsEvery); wait.For(ctx, tick); {
		unit := make([]client.Message, gapsPerRound)
		for i := range unit {
			unit[i] = client.Message{Topic: gapTopics + gapNames[rand.IntN(len(gapNames))], Payload: make([]byte, 100)}
		}
		ack, err := p.PublishAtomic(r.alive, unit...).Wait(r.alive)
		if err != nil {
			return err
		}
		for i, m := range unit {
			stream = append(stream, stored{ack.Seq + uint64(i), m.Topic})
		}
		stream = stream[max(len(stream)-remembered, 0):]
		back := min(len(stream), 20*gapsPerRound)
		if rand.IntN(10) == 0 {
			back = len(stream)
		}
		if err := r.readPast(c, stream[len(stream)-1-rand.IntN(back):]); err != nil {
			return err
		}
	}
	return p.Close(r.alive)
}

// readPast reads the given end of the stream with random filters, and checks the result.
func (r *rig) readPast(c *client.Client, stream []stored) error {
	ctx, cancel := context.WithTimeout(r.alive, patience)
	defer cancel()
	var past reading
	for range 2 {
		past.filters = append(past.filters, gapTopics+gapFilters[rand.IntN(len(gapFilters))])
	}
	if err := past.read(ctx, c, stream[0].seq-1); err != nil {
		return err
	}
	var kept admin.Retention
	if err := wait.Retry(ctx, retryEvery, func() (err error) {
		kept, err = admin.New(c).Retention(ctx)
		return err
	}); err != nil {
		return err
	}
	expired := func(m stored) bool {
		return m.seq < kept.OldestSeq || slices.ContainsFunc(kept.TrimPoints, func(p admin.TrimPoint) bool {
			return m.seq < p.Seq && strings.HasPrefix(m.topic, briefTopics) && model.Match([]string{p.Filter}, m.topic)
		})
	}
	if err := past.check(stream, expired); err != nil {
		r.note(kindWrong, "gaps", fmt.Sprintf("%s from seq %d: %v", past.filters, stream[0].seq, err), r.now())
	}
	r.did("exact gap", len(past.gaps))
	return nil
}

// reading is what a subscription, and those that resumed it, have delivered.
type reading struct {
	filters []string
	got     []stored
	gaps    []client.Gap // of one topic each
	vague   []client.Gap // of topics that the cluster has forgotten
}

// read reads from a seq to the tip. Now and then it resumes with a new subscription.
func (r *reading) read(ctx context.Context, c *client.Client, after uint64) error {
	o := client.SubscribeOptions{Filters: r.filters, From: client.AfterSeq(after), Until: client.AtTip(), BatchBytes: 4096}
	o.OnExpired = func(e client.Gap) {
		if !e.Certain {
			r.vague = append(r.vague, e)
		} else {
			r.gaps = append(r.gaps, e)
		}
	}
	for count := 1 + rand.IntN(20); ; count *= 4 {
		s, err := c.Subscribe(ctx, o)
		if err != nil {
			return err
		}
		for i := 0; i < count && err == nil; i++ {
			var d client.Delivery
			if d, err = s.Next(ctx); err == nil {
				r.got = append(r.got, stored{d.Seq, d.Topic})
			}
		}
		s.Close()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		o.From = client.Resume(s.Position())
	}
}

// check compares a reading with the stream. A missing message must have expired, and one gap must have told of it.
func (r *reading) check(stream []stored, expired func(stored) bool) error {
	gaps := map[stored]client.Gap{} // by their last message
	for _, e := range r.gaps {
		last := stored{e.Last, e.Filter}
		if _, twice := gaps[last]; twice {
			return fmt.Errorf("the gap %+v was reported twice", e)
		}
		gaps[last] = e
	}
	got := r.got
	untold := map[string]uint64{} // the first missing seq of each topic since its last gap
	for _, m := range stream {
		switch {
		case !model.Match(r.filters, m.topic):
		case len(got) > 0 && got[0] == m:
			if untold[m.topic] > 0 {
				return fmt.Errorf("seq %d of %s is missing, and no gap was reported", untold[m.topic], m.topic)
			}
			got = got[1:]
		case !expired(m):
			return fmt.Errorf("seq %d is missing and hasn't expired", m.seq)
		default:
			covers := func(e client.Gap) bool {
				return e.After < m.seq && m.seq <= e.Last && model.Match([]string{e.Filter}, m.topic)
			}
			if untold[m.topic] == 0 && !slices.ContainsFunc(r.vague, covers) {
				untold[m.topic] = m.seq
			}
			if e, ends := gaps[m]; ends && (untold[m.topic] == 0 || e.After < untold[m.topic]) {
				delete(gaps, m)
				delete(untold, m.topic)
			}
		}
	}
	switch {
	case len(got) > 0:
		return fmt.Errorf("%+v is repeated, out of order or unwanted", got[0])
	case len(gaps) > 0:
		return fmt.Errorf("these gaps are false: %v", gaps)
	case len(untold) > 0:
		return fmt.Errorf("no gap was reported for these topics and seqs: %v", untold)
	}
	return nil
}
