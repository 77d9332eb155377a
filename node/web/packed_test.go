package web

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/internal/must"
	"chorale/internal/packed/packedtest"
	"chorale/node/replica"
	"chorale/node/service/servicetest"
	"chorale/segments/format"
)

const packedAccepted = framesAccepted + "; packed=zstd"

// unpack decodes a packed batch, which must have no bytes of other messages.
func (r *frameReader) unpack(body []byte) []seenEvent {
	b, err := packedtest.Decode(body, false)
	must.OK(r.t, err)
	r.packed++
	r.blocks += b.Parts
	if b.Parts > 1 { // one part may be what the node has compressed on request
		must.Equal(r.t, len(body)%packedtest.PaddingBytes, 0)
	}

	var records []byte
	for _, m := range b.Messages {
		records = message.AppendPadded(records, recordOf(m))
	}
	return r.records(records)
}

// recordOf returns a record with valid checksums.
func recordOf(m packedtest.Message) message.Record {
	raw := message.Record(append(make([]byte, message.HeadBytes), m.Body...))
	d := message.Draft{Payload: raw.Payload()}
	raw.EachHeader(func(key string, value []byte) bool {
		d.Headers = append(d.Headers, message.Header{Key: key, Value: value})
		return true
	})
	return message.NewRecord(d, m.Topic, m.Seq, m.Prev, m.Time)
}

var spanFields = regexp.MustCompile(`&deleted=[^&]*|&sum=.*`)

// withoutSpans removes the ranges in which a gap may still turn up. These end with a response, however large that is.
func withoutSpans(events []seenEvent) []seenEvent {
	for i, e := range events {
		if strings.Contains(e.Position, "&deleted=") {
			events[i].Position = spanFields.ReplaceAllString(e.Position, "")
		}
	}
	return slices.DeleteFunc(events, func(e seenEvent) bool { return e.Event == "trimmed" })
}

// expectSameEvents compares a read that accepts packed batches with one that doesn't.
func (s site) expectSameEvents(query, onlyIfPacked string) *frameReader {
	s.t.Helper()
	request := "GET /v1/messages?filter=a/**&" + query
	want, _ := s.readFrames(request, framesAccepted)
	got, r := s.readFrames(request+onlyIfPacked, packedAccepted)
	got, want = withoutSpans(got), withoutSpans(want)

	if len(got) != len(want) || r.packed == 0 {
		s.t.Errorf("%s: got %d events and %d packed batches, want %d events", query, len(got), r.packed, len(want))
	}
	for i := range min(len(got), len(want)) {
		if fmt.Sprint(got[i]) != fmt.Sprint(want[i]) {
			s.t.Errorf("%s: event %d:\ngot  %+v\nwant %+v", query, i, got[i], want[i])
			break
		}
	}
	return r
}

func TestPackedFramesHaveTheSameEvents(t *testing.T) {
	t.Parallel()
	node := servicetest.Solo(t, true)
	s := newSite(t, serviceOf(node), false)
	s.publishNumbered("a/x/early", 3)
	s.want("POST /v1/deletions?filter=a/x/early/1", "200") // this event lies within the window
	later := time.Now().Add(time.Millisecond).UTC().Format(time.RFC3339Nano)
	node.ClockAhead.Store(int64(10 * time.Millisecond))
	node.PublishToFile(func(i int) string {
		if i%400 < 2 {
			return []string{"a/x/deleted", "a/x/replaced"}[i%400]
		}
		return servicetest.TenTopics(i)
	})
	s.publishNumbered("a/x/new", 2)

	expect := func(query string) {
		t.Helper()
		if r := s.expectSameEvents(query, ""); r.blocks == 0 {
			t.Errorf("%s: got no blocks", query)
		}
	}
	for _, query := range []string{
		"until=tip&report_live=true", "until=tip&after=20", "until=1980", "limit=1980", "until=tip&last=1980",
		"until=tip&from=" + later,
	} {
		expect(query)
	}
	s.expectSameEvents("limit=5", "")
	s.expectSameEvents("until=tip", "&compress=true")

	s.want("POST /v1/deletions?filter=a/x/deleted", "200")
	expect("until=tip&after=0")

	s.want("POST /v1/retention?filter=a/x/replaced&keep_last=1", "200")
	node.Until("messages are replaced", func() bool {
		return must.Get(node.Catalog().Topics("a/x/replaced"))[0].TrimPoint > 1200 // after the fourth of five
	})
	expect("until=tip&after=0")
}

func TestPackedFramesWithLongNames(t *testing.T) {
	t.Parallel()
	node := servicetest.Solo(t, true)
	node.PublishLongNames()

	r := newSite(t, serviceOf(node), false).expectSameEvents("until=tip", "")
	if r.packed < servicetest.LongNames/1024 {
		t.Errorf("got only %d packed batches", r.packed)
	}
}

func TestCompressPacksFramesOfTheTip(t *testing.T) {
	t.Parallel()
	s := newSite(t, newNode(t), false)
	s.publishNumbered("a", 100)
	s.expectSameEvents("until=tip", "&compress=true") // it doesn't accept gzip

	_, r := s.readFrames("GET /v1/messages?filter=a/**&until=tip", packedAccepted)
	must.Equal(t, r.packed, 0)
}

// These clients get no checksums of messages, and the node doesn't decompress a block. So only the block's checksum
// stands between a flipped bit and the program.
func TestDamagedBlockIsNeverServed(t *testing.T) {
	t.Parallel()
	node := servicetest.Solo(t, true)
	s := newSite(t, serviceOf(node), false)
	node.PublishToFile(servicetest.TenTopics)

	const request = "GET /v1/messages?filter=a/**&until=tip"
	if _, r := s.readFrames(request, packedAccepted); r.blocks == 0 {
		t.Fatal("the intact file has no blocks that are passed on")
	}

	const inFirstBodies = format.HeaderBytes + 100
	must.OK(t, node.Files.FlipBit(replica.Dir+"/"+node.Catalog().Files()[0].Name(), 8*inFirstBodies))

	events, r := s.readFrames(request, packedAccepted)
	if r.batches > 0 || !slices.ContainsFunc(events, func(e seenEvent) bool { return e.Event == "error" }) {
		t.Errorf("got %d batches, and %+v as the last event", r.batches, events[len(events)-1])
	}
}
