package crowd

import (
	"context"
	"fmt"
	"time"

	"chorale/client"
)

// Shape describes a busy crowd: one whose own topics get many messages, so that staying live is most of the work.
type Shape struct {
	Clients int
	Rate    int // new messages per second, for all subtrees together

	// The topics are divided equally among the subtrees, and each client reads one subtree.
	Topics, Subtrees int
	SameSubtree      bool // all clients read the first one

	Spread time.Duration // between the starts of two clients
}

// Shapes has the busy crowds by name. Each one stresses another part of a node.
var Shapes = map[string]Shape{
	// Filtering: each client wants 0.1 % of a busy topic partition.
	"catch-up": {Clients: 3000, Rate: 50_000, Topics: 100_000, Subtrees: 1000},
	// Sending: each commit has something for every client.
	"fan-out": {Clients: 2000, Rate: 200, Topics: 3, Subtrees: 1, Spread: 5 * time.Millisecond},
	// Resolving filters: each client's filter matches the same 10,000 topics.
	"shared": {Clients: 1000, Rate: 5000, Topics: 100_000, Subtrees: 10, SameSubtree: true},
}

// Stream describes the new messages for a crowd. Everything about a message follows from its number, so clients can
// check it without a copy. The messages go to the subtrees in turn: of 10 subtrees, number 3 gets the messages 3, 13,
// 23 and so on. Within a subtree, they go to the topics in turn.
type Stream struct {
	Shape
	Root string
	Size int // of the payloads
}

// SubtreeOf returns the number of the subtree that a client reads.
func (s Stream) SubtreeOf(client int) int {
	if s.SameSubtree {
		return 0
	}
	return client % s.Subtrees
}

// Filter returns the filter for a subtree.
func (s Stream) Filter(subtree int) string {
	if s.Topics == s.Subtrees {
		return s.Topic(subtree)
	}
	return fmt.Sprintf("%s/%06d/**", s.Root, subtree)
}

// Topic returns the topic of message number n. If a subtree has only one topic, that is the subtree's root.
func (s Stream) Topic(n int) string {
	if s.Topics == s.Subtrees {
		return fmt.Sprintf("%s/%06d", s.Root, n%s.Subtrees)
	}
	return fmt.Sprintf("%s/%06d/%d", s.Root, n%s.Subtrees, n%s.Topics/s.Subtrees)
}

// AppendPayload appends the payload of message number n. It begins with that number and a space.
func (s Stream) AppendPayload(buf []byte, n int) []byte { return appendPayload(buf, n, s.Size) }

// Due returns when message number n must be sent, counted from the start of the stream.
func (s Stream) Due(n int) time.Duration {
	return time.Duration(n) * time.Second / time.Duration(s.Rate)
}

// names returns all topics. Message number n has the one at n % s.Topics. Clients look their topics up there, because
// formatting one for each delivery would cost about as much as receiving it.
func (s Stream) names() []string {
	names := make([]string, s.Topics)
	for n := range names {
		names[n] = s.Topic(n)
	}
	return names
}

// createTopics publishes a message to each topic, so that filters match all of theirs from the start. It returns the
// last seq.
func (s Stream) createTopics(ctx context.Context, c *client.Client) (uint64, error) {
	return publishInTurn(ctx, c, s.names(), s.Topics, s.Size, func(int) {})
}
