package procs

import (
	"testing"

	"chorale/client"
	"chorale/internal/procs"
)

// TestRetry publishes through a follower, through the leader, and through a leader that is replaced meanwhile. Then it publishes
// the same messages with the same numbers through another node, which must answer each with its original seq.
func TestRetry(t *testing.T) {
	t.Parallel()
	c := newCluster(t, chorale, smallFiles...)
	leader := c.leader()
	follower := c.Nodes[0]
	if follower == leader {
		follower = c.Nodes[1]
	}
	c.publishTwice(1, follower, leader, func() {})
	c.publishTwice(2, leader, follower, func() {})
	c.publishTwice(3, leader, follower, func() { c.pauseProcess(leader) })
	c.readAll()
	c.check()
}

func (c *cluster) publishTwice(producer int, first, second *procs.Node, halfway func()) {
	c.t.Helper()
	c.logf("publish through %s, then again through %s", first.Name, second.Name)
	ctx, cancel := c.context()
	defer cancel()
	const count = 1500
	p, err := newPublisher(c.rec, producer, count/3, first)
	c.must(err)
	var sent []client.Message
	for i := range count {
		if i == count/2 {
			halfway()
		}
		sent = append(sent, p.draw())
		c.must(p.publish(ctx, sent[i]))
	}
	c.close(p)

	seqs := map[string]uint64{} // by body
	h := c.rec.History()
	for _, a := range h.Attempts {
		if u := h.Units[a.Unit]; u.Client == producer {
			seqs[string(u.Messages[0].Body)] = a.Seq
		}
	}
	again, err := newPublisher(&record{}, producer, count/3, second)
	c.must(err)
	defer again.client.Close()
	var results []*client.Result
	for _, m := range sent {
		results = append(results, again.p.Publish(ctx, m))
	}
	for i, m := range sent {
		got, err := results[i].Wait(ctx)
		c.must(err)
		if want := seqs[string(bodyOf(m.Headers, m.Payload))]; got.Seq != want || !got.Duplicate {
			c.t.Fatalf("message %d, second time: got seq %d, duplicate %v; want %d, true", i+1, got.Seq, got.Duplicate, want)
		}
	}
	c.must(again.p.Close(ctx))
}
