package delivery

import (
	"time"
	"unsafe"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/memory"
	"chorale/internal/message"
	"chorale/internal/retention"
	"chorale/internal/verify"
	"chorale/node/recovery/subscription"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// This file completes the frames of a subscription before they are sent. Records carry only topic IDs, so a frame must
// bring the names that the client lacks. It also has what explains missing messages: trim points, and "deleted" topics.
// In the API, that word includes topics whose messages have expired or were replaced. No later message points back to
// those, so the client couldn't notice the gap by itself.

// maxNamesBytes limits the total size of the topic names in a response, counting nameHeadBytes of overhead per name.
// This keeps a response with names, records and trim points below api.MaxMessageBytes.
const maxNamesBytes, nameHeadBytes = 8 << 20, 16

// send adds names and events to a frame, and sends it. That also restarts the wait for the next keep-alive.
func (d *sender) send(frame *api.Frame) error {
	// In a new view of the topic table, an ID can stand for another topic, so the client must drop its names. It must
	// also do so when it has too many, which bounds the memory of both sides.
	if v := d.sub.Topics(); v != d.topics || d.named.full(d.recovering) || d.exceedsVerifiedNames() {
		d.named.reset(frame)
		d.topics = v
	}

	namesBytes := d.prefetchNames(frame.RecordBytes())
	if frame.Blocks != nil && namesBytes > mostWindowNamesBytes && d.hasTooManyNames(frame) {
		return d.sendInParts(frame)
	}
	if err := d.addTopics(frame, namesBytes > 0); err != nil {
		return err
	}
	d.noteSent(frame.ScannedSeq)
	d.slotWait.sending(frame.RecordBytes(), d.recovering || d.queued.Load() || d.metered.throttled != "")
	d.addWarning(frame)
	frame.Deletions, d.events = verify.SplitDeletions(d.events, frame.ScannedSeq)
	return d.sendFrame(frame)
}

// sendFrame adds what every frame carries, even one that only brings names ahead, and sends it.
func (d *sender) sendFrame(frame *api.Frame) error {
	frame.TrimPoints = d.trimPoints
	frame.DeletedAsOf = d.asOf
	frame.LastDeletion = d.sub.LastDeletion()
	d.trimPoints = nil
	frame.KeepAliveMillis = d.keepAliveMillis
	frame.Stale = d.stale()
	frame.Epoch = d.sub.Epoch(frame.ScannedSeq)
	frame.Throttled = d.metered.throttled
	return d.out(frame)
}

// addTopics adds two lists to a frame: deleted topics, and topic names that the client doesn't know yet. The names can
// be much larger than the messages. If they don't fit, addTopics sends some ahead, in frames without messages.
func (d *sender) addTopics(frame *api.Frame, recordsNeedNames bool) error {
	room := maxNamesBytes
	for _, t := range d.forgotten {
		if err := d.reserve(frame, &room, len(t.Filter)+nameHeadBytes); err != nil {
			return err
		}
		frame.Deleted = append(frame.Deleted, &api.DeletedTopic{Forgotten: t.Filter, FirstSeq: t.First, LastSeq: t.Last})
	}
	for _, t := range d.deleted {
		if err := d.addName(frame, &room, message.Link{Topic: t.Topic}, nameHeadBytes); err != nil {
			return err
		}
		frame.Deleted = append(frame.Deleted, &api.DeletedTopic{
			TopicId: t.Topic, LastSeq: t.Last, Value: t.Value, Replaced: t.Replaced,
		})
	}
	d.deleted, d.forgotten = nil, nil

	if recordsNeedNames {
		for r := range message.Records(frame.RecordBytes()) {
			if err := d.addName(frame, &room, r.Link(), 0); err != nil {
				return err
			}
		}
	}
	return d.addSkippedNames(frame, &room)
}

// prefetchNames warms the CPU cache with the topic names that the client doesn't know yet. Among a million topics, each
// name costs two cache misses. In this short loop, the misses of several names overlap. It returns the total length of
// those names, in which a name counts once for each of its records.
func (d *sender) prefetchNames(records []byte) (bytes int) {
	for r := range message.Records(records) {
		if !d.named.Has(r.Topic()) {
			name := d.topics.Name(r.Topic())
			memory.Prefetch(unsafe.Pointer(unsafe.StringData(name)))
			bytes += len(name) + nameHeadBytes
		}
	}
	return bytes
}

// addName adds the name of a link's topic to the frame, unless the client knows it. It also reserves extraBytes.
func (d *sender) addName(frame *api.Frame, room *int, l message.Link, extraBytes int) error {
	if !d.named.add(l.Topic, l.Prev) {
		return d.reserve(frame, room, extraBytes)
	}
	name := d.topics.Name(l.Topic)
	err := d.reserve(frame, room, extraBytes+len(name)+nameHeadBytes)
	frame.AddTopic(l.Topic, name)
	d.named.text += len(name)
	return err
}

// reserve makes room in a frame. If the frame is full, reserve sends the names and deleted topics collected so far.
func (d *sender) reserve(frame *api.Frame, room *int, bytes int) error {
	*room -= bytes
	if *room >= 0 {
		return nil
	}

	err := d.sendFrame(&api.Frame{
		Topics: frame.Topics, TopicsReset: frame.TopicsReset, Deleted: frame.Deleted,
		ScannedSeq: d.sent, TipSeq: frame.TipSeq,
	})

	frame.Topics = nil
	frame.TopicsReset = 0
	frame.Deleted = nil
	*room = maxNamesBytes - bytes
	return err
}

// TrimPoints converts the trim points that a token may see. The version is 0, except for rules with KeepLast. Such a
// rule gives each topic its own trim point, so the client gets only an upper bound, and the version of those points.
func TrimPoints(by *access.Token, list []retention.TrimPoint, version uint64) (out []*api.TrimPoint) {
	for _, t := range list {
		if by.Concerns(t.Filter) {
			out = append(out, &api.TrimPoint{Filter: t.Filter, Seq: t.Seq, Version: version})
		}
	}
	return out
}

// deletionEvent converts an event of a subscription.
func deletionEvent(e subscription.Deletion) *api.Deletion {
	n := e.Tombstone
	return &api.Deletion{
		Seq: n.Seq, Time: timestamppb.New(time.Unix(0, n.Time)), Filter: e.Filter, Erased: n.Erasure > 0, Exact: n.Exact(),
	}
}
