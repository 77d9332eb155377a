package web

import (
	"cmp"
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"

	"chorale/api"
	"chorale/node/delivery"
	"chorale/node/service"
	"chorale/node/transport/compression"
)

// This file turns the responses of service.Read into events, and writes them as lines of JSON (NDJSON), as server-sent
// events (sse.go), or as binary frames (frames.go).

// eventWriter writes a subscription as NDJSON, as server-sent events, or as frames.
type eventWriter struct {
	x      *exchange
	format string // the content type
	// columns is set if the batches in frames have columns instead of records.
	columns bool
	// backward is api.SubscribeRequest.Backward. The ID of an event is then the seq at which the read would continue.
	backward bool
	padded   bool          // the events begin with a long comment
	limit    uint64        // end after this many messages, if not 0
	wait     time.Duration // end after this long without a message, if not 0
	// resumesBackward drops the warning of a search. The request looks new, but covers only the remaining messages.
	resumesBackward bool
	// gzip is nil unless the response is compressed.
	gzip *compression.Stream

	id      string // the position, which is also the ID of the next server-sent event
	seq     uint64 // of the position
	epoch   uint64 // the last one that the client was told
	toldTip uint64 // the last tip_seq that the client was told
	count   uint64

	active time.Time // when the response began or had its last message
	tip    uint64    // the end of the stream at the time active; wait applies only after the response reaches this seq

	buffer  []byte
	started bool
	broken  bool  // a write has failed
	damage  error // has kept a batch from being packed
}

// progress is the body of the events "progress", "live" and "end".
type progress struct {
	Event     string  `json:"event"`
	Seq       uint64  `json:"seq"`
	TipSeq    *uint64 `json:"tip_seq,omitempty"`
	Stale     bool    `json:"stale,omitempty"`
	Position  string  `json:"position"`
	Throttled string  `json:"throttled,omitempty"`
	Warning   string  `json:"warning,omitempty"`
}

// takeMessages writes a response, and reports whether the subscription continues.
func (w *eventWriter) takeMessages(r *api.ReadResponse) bool { return w.take(r, nil) }

// takeBatches is like takeMessages, for a response whose messages aren't decoded.
func (w *eventWriter) takeBatches(r *delivery.Response) bool {
	return w.take(r.ReadResponse, r.Batches)
}

// take writes a response, whose messages are either in r or in batches.
func (w *eventWriter) take(r *api.ReadResponse, batches []delivery.Batch) bool {
	// The buffer is pooled, because growing a new one for each response is a large part of the cost of a delivery.
	pooled := api.Buffers.Get(w.estimateEventBytes(r.Messages, batches))
	w.buffer = (*pooled)[:0]
	defer func() {
		w.buffer = slices.Clone(w.buffer) // at the limit, finish writes the last events

		// After a failed write, HTTP/2 may still be sending from the buffer. It must not get another client's messages.
		if !w.broken {
			api.Buffers.Put(pooled)
		}
	}()

	if r.Opened != nil {
		w.moveTo(r.ScannedSeq, r.Position)
		opened := api.Object(r.Opened)
		if r.Stale {
			opened["stale"] = true
		}
		if len(r.Opened.Jumps) == 0 {
			delete(opened, "jumps")
		}
		opened["epoch"] = r.Epoch
		opened["position"] = r.Position
		w.addObject("opened", opened)
	} else if r.Epoch != w.epoch {
		w.addObject("epoch", map[string]any{"epoch": r.Epoch})
	}
	w.epoch = r.Epoch

	for _, t := range r.Trimmed {
		w.addObject("trimmed", api.Object(t))
	}
	pending := reports{gaps: r.Expired, deletions: r.Deletions}
	for _, m := range r.Messages {
		w.addReports(&pending, m.Seq)
		w.addMessage(m)
		if w.count == w.limit {
			return false
		}
	}
	for i := range batches {
		w.addReports(&pending, batches[i].First)
		w.damage = w.addBatch(&batches[i])
		if w.damage != nil || w.count == w.limit {
			return false
		}
	}
	w.addReports(&pending, math.MaxUint64)

	if w.resumesBackward {
		r.Warning = ""
	}

	// A response without any event still becomes one, which shows the client that the stream is alive.
	scannedFurther := r.ScannedSeq > w.seq || (w.backward && r.ScannedSeq < w.seq)
	hasNotice := r.Warning != "" || r.Throttled != "" // only this event has fields for them
	if len(w.buffer) == 0 || scannedFurther || hasNotice || w.behindUnnoticed(r, batches) {
		w.moveTo(r.ScannedSeq, r.Position)
		w.toldTip = r.TipSeq
		w.add("progress", progress{"progress", w.seq, &r.TipSeq, r.Stale, r.Position, r.Throttled, r.Warning})
	}
	if r.Live {
		w.add("live", progress{Event: "live", Seq: w.seq, Stale: r.Stale, Position: w.id})
	}
	w.flush(false)

	if r.Opened != nil || len(r.Messages)+len(batches) > 0 {
		w.active = time.Now()
		w.tip = r.TipSeq
		return !w.broken
	}
	behind := w.seq < w.tip || r.Throttled != ""
	return !w.broken && (w.wait == 0 || behind || time.Since(w.active) < w.wait)
}

// behindUnnoticed reports whether a reader of batches has reached the tip that it knows, although more than another
// such response is left. Batches don't name the tip, and a client looks for a less busy node only while it is behind.
func (w *eventWriter) behindUnnoticed(r *api.ReadResponse, batches []delivery.Batch) bool {
	if len(batches) == 0 || w.backward || w.seq < w.toldTip {
		return false
	}
	passed := w.seq - batches[0].First + 1
	return r.TipSeq > w.seq+passed
}

// addMessage adds the event of a message.
func (w *eventWriter) addMessage(m *api.Delivery) {
	w.count++
	w.moveBeyond(m.Seq, m.Position)

	fields := m.JSON()
	fields.Position = ""
	w.add("message", messageEvent{"message", fields})
	if m.Position != "" {
		w.addPositionField(m.Position)
	}
}

// addPositionField adds a position to the JSON object of the last event.
//
// With many retention policies, a position is three times as long as the rest of a small message. Package json would
// examine each of its bytes, but a position is escaped as in a URL, so it can be copied.
func (w *eventWriter) addPositionField(position string) {
	ending := "}\n"
	if w.format == sseType {
		ending = "}\n\n"
	}

	w.buffer = append(w.buffer[:len(w.buffer)-len(ending)], `,"position":"`...)
	w.buffer = append(w.buffer, position...)
	w.buffer = append(w.buffer, '"')
	w.buffer = append(w.buffer, ending...)
}

// addBatch adds the frame of a batch, with as many of its messages as the limit allows.
func (w *eventWriter) addBatch(b *delivery.Batch) (err error) {
	if w.limit > 0 && w.limit-w.count < uint64(b.Count) {
		b.Truncate(int(w.limit - w.count))
	}

	position := b.Position()
	w.buffer, err = appendBatchFrame(w.buffer, b, position, w.columns)
	if err != nil {
		return err
	}
	w.count += uint64(b.Count)
	w.moveBeyond(b.Last, position)
	return nil
}

// estimateEventBytes returns about how long the events of a response with these messages are.
func (w *eventWriter) estimateEventBytes(messages []*api.Delivery, batches []delivery.Batch) int {
	const progressBytes, fieldBytes = 512, 160
	n := progressBytes
	for _, m := range messages {
		n += fieldBytes + len(m.Topic) + len(m.Position) + (len(m.Text)+len(m.Payload))*4/3
		if w.format == sseType {
			n += len(m.Position) // it is also the ID
		}
	}
	for i := range batches {
		n += estimateBatchBytes(&batches[i])
	}
	return n
}

// moveTo sets the position. A backward read has only its seq.
func (w *eventWriter) moveTo(seq uint64, position string) {
	w.seq, w.id = seq, position
	if w.backward {
		w.id = strconv.FormatUint(seq, 10)
	}
}

// moveBeyond sets the position after the message or the deletion with this seq, in the direction of the read.
func (w *eventWriter) moveBeyond(seq uint64, position string) {
	if w.backward {
		seq--
	}
	w.moveTo(seq, position)
}

// reports holds the gaps and deletions of a response that aren't written yet.
type reports struct {
	gaps      []*api.Expired
	deletions []*api.Deletion
}

// next removes the first report that comes before the message with this seq, and returns its event. The fields are nil
// if there is none. The last result is nil for a gap.
func (r *reports) next(seq uint64) (event string, fields map[string]any, d *api.Deletion) {
	if len(r.deletions) > 0 && r.deletions[0].Seq <= seq {
		d = r.deletions[0]
		seq = d.Seq
	}

	switch {
	case len(r.gaps) > 0 && r.gaps[0].At <= seq:
		fields = api.Object(r.gaps[0])
		r.gaps = r.gaps[1:]
		delete(fields, "at")
		return "expired", fields, nil
	case d != nil:
		fields = api.Object(d)
		r.deletions = r.deletions[1:]
	}
	return "deleted", fields, d
}

// addReports adds the gaps and deletions that come before the message with this seq.
func (w *eventWriter) addReports(r *reports, seq uint64) {
	for event, fields, d := r.next(seq); fields != nil; event, fields, d = r.next(seq) {
		if d != nil && !d.More {
			w.moveBeyond(d.Seq, d.Position)
		}
		w.addObject(event, fields)
	}
}

// finish writes the last event. If an error must be reported as an HTTP status instead of an event, finish writes
// nothing and returns that error.
func (w *eventWriter) finish(err error) error {
	if w.broken {
		return nil
	}
	if w.damage != nil {
		err = &service.Error{Kind: service.Damaged, Reason: "DAMAGED", Message: w.damage.Error()}
	}

	if err == nil {
		end := progress{Event: "end", Seq: w.seq, Position: w.id}
		if w.backward {
			end.Position = ""
		}
		w.id = endID
		w.add("end", end)
		w.flush(true)
		return nil
	}

	// On any status but 200, EventSource gives up and hides the reason from the page.
	p := toProblem(err)
	if !w.started && (w.format != sseType || p.status == http.StatusUnauthorized || p.status == http.StatusForbidden) {
		return err
	}

	p.Event = "error"
	if !p.Retry {
		w.id = endID
	}
	w.add(p.Event, p)
	w.flush(true)
	return nil
}

func (w *eventWriter) addObject(event string, fields map[string]any) {
	fields["event"] = event
	w.add(event, fields)
}

func (w *eventWriter) add(event string, body any) {
	switch w.format {
	case framesType:
		w.buffer = appendEventFrame(w.buffer, body)
	case sseType:
		w.addServerSent(event, body)
	default:
		w.buffer = appendJSON(w.buffer, body)
	}
}

// flush sends the events that were added. If last is true, they are the end of the response.
func (w *eventWriter) flush(last bool) {
	response := w.x.w
	control := http.NewResponseController(response)
	if !w.started {
		w.started = true
		response.Header().Set("X-Accel-Buffering", "no") // for nginx
		// A proxy that compresses the events would hold them back.
		response.Header().Set("Cache-Control", "no-store, no-transform")
		response.Header().Set("Content-Type", w.format)
		if w.gzip != nil {
			response.Header().Set("Content-Encoding", compression.Name)
			response.Header().Add("Vary", "Accept-Encoding")
		}
	}

	if w.gzip != nil {
		w.buffer = w.gzip.Append(nil, w.buffer)
		if last {
			w.buffer = w.gzip.End(w.buffer)
		}
	}

	w.x.limitWrite()
	_, err := response.Write(w.buffer)
	w.buffer = nil
	if last {
		// The server sends the last event together with the end of the response. A client that stops reading at that
		// event can then use the connection again.
		return
	}
	w.broken = cmp.Or(err, control.Flush()) != nil
	control.SetWriteDeadline(time.Time{}) // with HTTP/2, the deadline would also end a stream that isn't writing
}
