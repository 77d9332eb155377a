package client

import (
	"bytes"
	"iter"
	"slices"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/message"
	"chorale/internal/verify"
)

// Header is a key and a value of a message. Headers keep their order.
type Header = struct {
	Key   string
	Value []byte
}

// ProducerID names an idempotent producer.
type ProducerID [16]byte

// Message is a message to publish.
type Message struct {
	Topic   string
	Headers []Header
	Payload []byte
	// If ExpectedLastSeq is not nil, the message is stored only if the last seq of its topic has this value. 0 means
	// that the topic must not exist.
	ExpectedLastSeq *uint64
	// If Unchanged is not nil, the message is stored only if nothing has matched its filters since its seq. Otherwise,
	// the error is a *ChangedError.
	Unchanged *Unchanged
	// Input tells Lease.Commit from which message this one was derived. Consume sets it, and publishers don't use it.
	Input InputID
}

// InputID identifies the input of an output. If an output has several inputs, name the newest one.
//
// A commit is refused if Seq is after its position, or if an earlier commit has covered that input. So a mistake in the
// program can't store the output twice.
//
// If the input was deleted, and a later erasure matches the output's topic, a commit leaves the output out. So a slow
// member doesn't bring erased data back. Without Topic, it is enough that the erasure may have removed inputs of the
// group. The default of Seq is the position of the commit.
type InputID struct {
	Topic string
	Seq   uint64
}

// Ack says that an atomic batch (one or more messages) is stored on a majority of the nodes.
type Ack struct {
	// Seq is the seq of the atomic batch's first message. The other messages follow without a gap.
	Seq uint64
	// Duplicate means that the same atomic batch was stored under its number before. Seq is then its original seq.
	Duplicate bool
}

// Delivery is a message of a subscription.
//
// You may keep it: its bytes are never changed or reused. But a Delivery shares a buffer with up to 256 KiB of other
// messages, and the whole buffer stays in memory as long as you keep the Delivery. If you keep only a few
// messages, clone them.
type Delivery struct {
	Seq uint64
	// Prev is the seq of the topic's previous message; 0 if there is none, or if the cluster had forgotten the topic.
	Prev    uint64
	Time    time.Time
	Topic   string
	Headers []Header
	Payload []byte

	frame *Position // the subscription's position in the message's frame; read-only
}

// Position returns where a new subscription continues after this message. Save it together with the message's effect,
// to apply each message exactly once. Also use it if other goroutines handle the messages, because
// Subscription.Position counts them as handled when you read on. It covers all earlier messages and deletions, so save
// it only when those are done too. For a message without a subscription, it returns the zero Position.
func (d Delivery) Position() Position {
	if d.frame == nil {
		return Position{}
	}
	return afterMessages(d.frame, d.Seq)
}

// afterMessages returns the position at a seq of a frame, once a message up to that seq was delivered.
func afterMessages(frame *Position, seq uint64) Position {
	p := frame.inner.At(seq)
	p.NotBefore = 0 // the start time only selects the first message
	return Position{inner: p, takesOutputs: true, reader: frame.reader}
}

const (
	// HeaderPublisher is the key of the header in which the cluster names the publisher; see Delivery.Publisher.
	HeaderPublisher = "chorale-publisher"
	// HeaderClaimedPublisher is the key under which the cluster stores a HeaderPublisher that a client sends. So the copy
	// of a message keeps the first publisher, such as in a mirror or a dead letter. Any client can write this header.
	HeaderClaimedPublisher = "claimed-publisher"
)

// Publisher returns the authenticated caller that has published the message, or "" if the cluster didn't record it.
// No client can forge it. It is "token:ID:NAME" for a token, "fleet:ID:NAME" for a certificate of a fleet,
// "oidc:SUBJECT" for a user of an OpenID Connect provider, and "root" for a caller without a token. Compare the whole
// text, because a new token can have the name of a revoked one. Fleets and OpenID Connect are experimental.
func (d Delivery) Publisher() string {
	// The cluster adds its header after all others.
	if n := len(d.Headers); n > 0 && d.Headers[n-1].Key == HeaderPublisher {
		return string(d.Headers[n-1].Value)
	}
	return ""
}

// Clone returns a copy that shares no buffer with other messages.
func (d Delivery) Clone() Delivery {
	d.Topic = strings.Clone(d.Topic)
	d.Payload = bytes.Clone(d.Payload)
	d.Headers = slices.Clone(d.Headers)
	for i := range d.Headers {
		d.Headers[i].Value = bytes.Clone(d.Headers[i].Value)
	}
	return d
}

func delivery(r message.Record, topic string, frame *Position) Delivery {
	d := Delivery{
		Seq: r.Seq(), Prev: r.Prev(), Time: time.Unix(0, r.Time()), Topic: topic, Payload: r.Payload(), frame: frame,
	}
	r.EachHeader(func(key string, value []byte) bool {
		d.Headers = append(d.Headers, Header{Key: key, Value: value})
		return true
	})
	return d
}

// Batch holds verified messages of a subscription, in order. It uses a pooled buffer: call Release when you are
// done, and don't use the batch after that. You may pass a batch to another goroutine.
type Batch struct {
	frame    api.Frame // owns the buffer of the records, unless keep was called
	records  []byte
	count    int
	topics   verify.Topics
	scanned  uint64
	position *Position // the subscription's position in this frame; read-only, because the messages share it
}

// Len returns the number of messages, at least 1.
func (b *Batch) Len() int { return b.count }

// ScannedSeq returns the seq of the batch's Position.
func (b *Batch) ScannedSeq() uint64 { return b.scanned }

// Position returns where a new subscription continues after this batch. It can be after the last message, because it
// also passes the following messages of other topics. See Delivery.Position for its use.
func (b *Batch) Position() Position { return afterMessages(b.position, b.scanned) }

// All ranges over the messages. Their bytes are valid until Release. To keep one, use Clone.
func (b *Batch) All() iter.Seq[Delivery] {
	return func(yield func(Delivery) bool) {
		for r := range message.Records(b.records) {
			if !yield(delivery(r, b.topics.Name(r.Topic()), b.position)) {
				return
			}
		}
	}
}

// firstSeq returns the seq of the first message.
func (b *Batch) firstSeq() uint64 {
	for r := range message.Records(b.records) {
		return r.Seq()
	}
	return 0
}

// upTo returns a batch with the messages up to seq. The garbage collector frees the buffer that both batches share.
// A subscription cuts a batch where a callback, such as OnDeleted, is due between two messages.
func (b *Batch) upTo(seq uint64) *Batch {
	b.keep()
	out := &Batch{topics: b.topics, scanned: seq, position: b.position}
	out.records, out.count = verify.UpTo(b.records, seq)
	return out
}

// keep prevents Release from returning the buffer to the pool, because the program may still have messages that point
// into the buffer. The garbage collector frees it instead.
func (b *Batch) keep() { b.frame.Records = nil }

// Release returns the buffer to the pool. Messages that Next returned stay valid. You may call Release
// again.
func (b *Batch) Release() {
	b.records, b.count = nil, 0
	b.frame.Release()
}
