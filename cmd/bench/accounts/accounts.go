// Package accounts makes a stream of any length, whose messages go to random bank accounts. A hash of the seq chooses
// the topic and the payload of each message. So a benchmark can compare what a reader receives with what was published,
// without storing the history.
package accounts

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
)

// Stream is an endless sequence of messages, with seqs from 1. Each account has three topics, which get 1, 9 and 90 %
// of its messages. A Stream is immutable.
type Stream struct {
	topics []topics // by account
}

// topics has the names of an account's topics.
type topics struct{ alert, limit, trade string }

// NewStream returns a stream with the accounts 0 to n-1.
func NewStream(n int) *Stream {
	s := &Stream{}
	for account := range n {
		root := subtree(account)
		s.topics = append(s.topics, topics{root + "/alert", root + "/limit", root + "/trade"})
	}
	return s
}

func subtree(account int) string { return "bank/accounts/" + strconv.Itoa(account) }

// Message returns the topic of a message, and appends its payload to dst. The payload is about 90 bytes of JSON.
func (s *Stream) Message(dst []byte, seq uint64) (topic string, payload []byte) {
	account := s.account(seq)
	switch percent := draw(seq, 1) % 100; {
	case percent == 0:
		topic = s.topics[account].alert
	case percent < 10:
		topic = s.topics[account].limit
	default:
		topic = s.topics[account].trade
	}

	dst = strconv.AppendUint(append(dst, `{"n":`...), seq-1, 10)
	dst = strconv.AppendUint(append(dst, `,"account":`...), uint64(account), 10)
	dst = strconv.AppendUint(append(dst, `,"currency":"EUR","cents":`...), draw(seq, 2)%1_000_000, 10)
	dst = strconv.AppendUint(append(dst, `,"reference":"`...), draw(seq, 3), 16)
	return topic, append(dst, `"}`...)
}

func (s *Stream) account(seq uint64) int { return int(draw(seq, 0) % uint64(len(s.topics))) }

// draw returns one of four random numbers of a message.
func draw(seq, which uint64) uint64 {
	x := ((seq-1)*4 + which + 1) * 0x9e3779b97f4a7c15
	x = (x ^ x>>32) * 0xd6e8feb86659fd93
	x = (x ^ x>>32) * 0xd6e8feb86659fd93
	return x ^ x>>32
}

// History is the messages (after, last] of a stream. It is immutable.
type History struct {
	stream      *Stream
	after, last uint64
	counts      []uint64 // of messages, by account
}

// Between returns the messages (after, last]. It visits each of them, to count the messages of each account.
func (s *Stream) Between(after, last uint64) *History {
	h := &History{stream: s, after: after, last: last, counts: make([]uint64, len(s.topics))}
	for seq := after + 1; seq <= last; seq++ {
		h.counts[s.account(seq)]++
	}
	return h
}

// Check compares the messages that a reader of some accounts receives with the history. It is not safe for concurrent
// use.
//
// Each message must be one that the reader should get, and must have a higher seq than the previous one. If their
// number is right too, the reader has received exactly the right messages.
type Check struct {
	// Want is the number of the accounts' messages. Received counts those that Next has accepted.
	Want, Received uint64

	history  *History
	accounts []int
	after    uint64 // the next message must have a higher seq
	payload  []byte // a buffer for the expected payload
}

// Check returns a check for a reader of all messages of one or more different accounts.
func (h *History) Check(accounts ...int) *Check {
	c := &Check{history: h, accounts: accounts, after: h.after}
	for _, account := range accounts {
		c.Want += h.counts[account]
	}
	return c
}

// Filter returns the filter of the first account.
func (c *Check) Filter() string { return subtree(c.accounts[0]) + "/**" }

// Filters returns a filter for each account.
func (c *Check) Filters() (filters []string) {
	for _, account := range c.accounts {
		filters = append(filters, subtree(account)+"/**")
	}
	return filters
}

// Topics returns the topics of all accounts.
func (c *Check) Topics() (names []string) {
	for _, account := range c.accounts {
		t := c.history.stream.topics[account]
		names = append(names, t.alert, t.limit, t.trade)
	}
	return names
}

// Next checks the reader's next message.
func (c *Check) Next(seq uint64, topic string, payload []byte) error {
	if seq <= c.after || seq > c.history.last {
		return fmt.Errorf("%s: got message %d, want one from %d to %d", c.Filter(), seq, c.after+1, c.history.last)
	}

	stream := c.history.stream
	var published string
	published, c.payload = stream.Message(c.payload[:0], seq)
	if topic != published || !bytes.Equal(payload, c.payload) {
		return fmt.Errorf("%s: message %d is %s %q, but %s %q was published",
			c.Filter(), seq, topic, payload, published, c.payload)
	}
	if !slices.Contains(c.accounts, stream.account(seq)) {
		return fmt.Errorf("%s: message %d of %s doesn't match a filter", c.Filter(), seq, topic)
	}

	c.after = seq
	c.Received++
	return nil
}

// End returns an error if a message is missing. Call it after the reader's last message.
func (c *Check) End() error {
	if c.Received != c.Want {
		return fmt.Errorf("%s: got %d of %d messages", c.Filter(), c.Received, c.Want)
	}
	return nil
}
