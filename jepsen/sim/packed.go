package sim

import (
	"bytes"
	"context"
	"slices"
	"strings"
	"sync"

	"chorale/api"
	"chorale/internal/packed/packedtest"
	"chorale/internal/verify"
	"chorale/jepsen/check/model"
	"chorale/jepsen/history"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// This file checks packed batches on the wire. A node sends the blocks of its files without looking into them, and a
// client takes only the bodies that the columns list. So no reader would notice a deleted, expired or forbidden message
// inside a block. The simulation therefore decodes each batch by itself, and accounts for all its bytes.

// In the main cluster, one in loseEvery batches with blocks is lost with its stream, beginning with the first.
const loseEvery = 5

// packedBatch is a packed batch that has reached a client.
type packedBatch struct {
	filters  []string
	messages []history.Message
	// fromFiles means that the client hasn't asked for compression, so the node has packed the batch for its blocks.
	fromFiles bool
	// shared is a seq that all nodes had reached when the stream began, or 0 if a node has restarted since.
	shared uint64
}

// wiretap has the interceptor that checks the packed batches of one client.
type wiretap struct {
	c *cluster

	mu          sync.Mutex
	first, last uint64 // the seqs of the latest batch with blocks
}

func (w *wiretap) intercept(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
	o ...grpc.CallOption,
) (grpc.ClientStream, error) {
	stream, err := open(ctx, desc, conn, method, o...)
	if err != nil || method != api.Stream_Subscribe_FullMethodName {
		return stream, err
	}
	return &tapped{ClientStream: stream, wiretap: w, names: map[uint32]string{}}, nil
}

// tapped is the stream of a subscription.
type tapped struct {
	grpc.ClientStream
	*wiretap

	request *api.SubscribeRequest
	shared  uint64
	boots   int64
	names   map[uint32]string
	scanned uint64
}

func (s *tapped) SendMsg(m any) error {
	s.request = m.(*api.SubscribeRequest).ShallowCopy()
	s.shared, s.boots = s.c.shared(), s.c.boots.Load()

	s.mu.Lock()
	after := s.request.GetResume().GetSeq()
	isWithin := s.first <= after && after < s.last
	s.mu.Unlock()
	s.c.sawIf(isWithin, "a reader resumed within a packed batch")
	return s.ClientStream.SendMsg(m)
}

func (s *tapped) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	f, isFrame := m.(*api.Frame)
	if err != nil || !isFrame {
		return err
	}

	for _, t := range f.Topics {
		s.names[t.Id] = strings.Clone(t.Name) // the frame's memory is reused
	}
	hasBlocks := f.Packed != nil && s.check(f.PackedBytes())
	s.scanned = f.ScannedSeq

	// A simulated batch is on the network for a millisecond, so other faults rarely hit one.
	if hasBlocks && s.c.site == mainSite && s.c.withBlocks.Add(1)%loseEvery == 1 {
		f.Release()
		s.c.saw("a stream broke within a packed batch")
		return status.Error(codes.Unavailable, "the simulation has interrupted the stream")
	}
	return nil
}

// check checks a batch against the request, and keeps it for cluster.checkPacked. It reports whether the batch is known
// to have blocks of a file.
func (s *tapped) check(encoded []byte) (hasBlocks bool) {
	q := s.request
	batch, err := packedtest.Decode(encoded, true)
	if err != nil {
		s.c.found("leak", "a packed batch for %q after seq %d: %v", q.Filters, s.scanned, err)
		return false
	}

	b := packedBatch{filters: q.Filters, fromFiles: !q.Compress}
	if s.boots == s.c.boots.Load() {
		b.shared = s.shared
	}
	for _, m := range batch.Messages {
		name := s.names[m.Topic]
		// A node refuses filters that exceed the rights of the token, so this also checks those.
		if !model.Match(q.Filters, name) || !verify.SlotOf(q).Has(name) || m.Seq <= s.scanned {
			s.c.found("leak", "a packed batch for %q, slot %v, after seq %d has seq %d of the topic %q",
				q.Filters, q.Slot, s.scanned, m.Seq, name)
		}
		b.messages = append(b.messages, history.Message{Seq: m.Seq, Prev: m.Prev, Time: m.Time, Topic: name, Body: m.Body})
	}
	s.c.mu.Lock()
	s.c.packed = append(s.c.packed, b)
	s.c.mu.Unlock()

	s.c.sawIf(q.Compress, "a reader got a batch that was compressed for it")
	if q.Compress || batch.Parts == 0 {
		return false
	}
	if len(encoded)%packedtest.PaddingBytes != 0 {
		s.c.found("leak", "a packed batch with blocks isn't padded: it has %d bytes", len(encoded))
	}
	s.c.saw("a reader got whole blocks")

	s.mu.Lock()
	defer s.mu.Unlock()
	s.first, s.last = b.messages[0].Seq, b.messages[len(b.messages)-1].Seq
	return true
}

// checkPacked compares the messages of all packed batches with the stream. That includes those that no reader has
// taken.
func (c *cluster) checkPacked(stream []history.Message) {
	for _, b := range c.packed {
		for _, got := range b.messages {
			m := model.At(stream, got.Seq)
			switch {
			case m == nil || m.Topic != got.Topic || m.Prev != got.Prev || m.Time != got.Time || !bytes.Equal(m.Body, got.Body):
				c.found("leak", "a packed batch for %q has %v, but the stream has %v", b.filters, got, m)
			case removedBefore(m.Fate, b.shared):
				c.found("leak", "a packed batch for %q has %v, although its stream began after seq %d: %+v",
					b.filters, got, b.shared, m.Fate)
			}
		}
		c.lookAtPacked(b, stream)
	}
}

// removedBefore reports whether each node that has reached a seq hides a message. Unlike a deletion, an expiry has no
// seq of its own, so only the next seq proves that a node has applied it.
func removedBefore(f history.Fate, seq uint64) bool {
	return f.Deleted != 0 && f.Deleted <= seq || f.Expired != 0 && f.Expired < seq
}

// lookAtPacked records whether the node had to leave messages out of a window with blocks.
func (c *cluster) lookAtPacked(b packedBatch, stream []history.Message) {
	if !b.fromFiles {
		return
	}

	matching := model.Select(stream, b.filters, b.messages[0].Seq, b.messages[len(b.messages)-1].Seq)
	for _, m := range slices.DeleteFunc(matching, func(m history.Message) bool { return !m.Removed() }) {
		if model.At(b.messages, m.Seq) == nil {
			c.sawIf(m.Deleted != 0, "a packed batch left out deleted messages")
			c.sawIf(m.Erased != 0, "a packed batch left out erased messages")
			c.sawIf(m.Deleted == 0, "a packed batch left out expired messages")
		}
	}
}
