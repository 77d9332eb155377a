package delivery

import (
	"chorale/api"
	"chorale/internal/idmap"
	"chorale/internal/message"
	"chorale/internal/packed"
	"chorale/node/transport/compression"
	"chorale/segments/format"
)

// This file decides which subscriptions get the compressed blocks of the files, and packs their messages. Until then,
// such messages are stubs, which pass through the same steps as any record.

const (
	// Compressing fewer bytes of records saves almost nothing.
	leastCompressedBytes = 2 << 10
	// A frame with stubs is sent in parts of partMessages if its topics have more than mostWindowNamesBytes of new names.
	mostWindowNamesBytes, partMessages = 4 << 20, 1024
)

// takesBlocks returns segments.Owner.TakesBlocks for a request.
//
// A search needs the payloads. The slots of a group share a scan, and few blocks belong to only one of them. An end
// user must ask, because other users may publish beside their messages; see packed.PaddingBytes.
func (a *MeteredRead) takesBlocks(q *api.SubscribeRequest) func(bytes int64) bool {
	isAllowed := a.token.User() == "" || q.Compress
	if !q.AcceptPacked || !isAllowed || q.Where != "" || q.Slot.GetCount() > 1 {
		return nil
	}
	return a.call.TryReserveSpare
}

// packing is what the messages of a frame need to be packed.
type packing struct {
	blocks   *message.Blocks
	compress bool // the client has asked for compression, and accepts packed batches
}

// applies reports whether records must or should be packed.
func (p packing) applies(records []byte) bool {
	return (p.blocks != nil && len(records) > 0) || (p.compress && len(records) >= leastCompressedBytes)
}

// appendPacked appends records as a packed batch. The error is a *DamageError.
func (p packing) appendPacked(dst, records []byte, sums bool) ([]byte, error) {
	o := packed.Options{Sums: sums}
	if p.compress {
		o.Compress = format.Compress
	}

	out, err := packed.Append(dst, records, p.blocks, o)
	if err != nil {
		return dst, wrongData(err.Error())
	}
	if p.compress {
		compression.Count(message.FullBytes(records), len(out)-len(dst))
	}
	return out, nil
}

// packingFrames returns a function that packs a frame if that applies, and then passes it on to send.
func packingFrames(q *api.SubscribeRequest, send func(*api.Frame) error) func(*api.Frame) error {
	if !q.AcceptPacked {
		return send
	}

	return func(f *api.Frame) (err error) {
		p := packing{blocks: f.Blocks, compress: q.Compress}
		if records := f.RecordBytes(); p.applies(records) {
			buffer := api.Buffers.Get(packed.Estimate(records, f.Blocks))
			*buffer, err = p.appendPacked((*buffer)[:0], records, true)
			if err != nil {
				return err
			}
			f.Pack(buffer)
		}
		return send(f)
	}
}

// hasTooManyNames reports whether the names that the client lacks for a frame exceed mostWindowNamesBytes.
func (d *sender) hasTooManyNames(frame *api.Frame) bool {
	var counted idmap.Set
	bytes := 0
	for r := range message.Records(frame.RecordBytes()) {
		if !d.named.Has(r.Topic()) && counted.Add(r.Topic()) {
			bytes += len(d.topics.Name(r.Topic())) + nameHeadBytes
		}
	}
	return bytes > mostWindowNamesBytes
}

// sendInParts sends a frame with stubs as frames of the usual size. Their blocks then have to be decompressed.
func (d *sender) sendInParts(whole *api.Frame) error {
	part := &api.Frame{TopicsReset: whole.TopicsReset}
	for rest := whole.RecordBytes(); len(rest) > 0; part = new(api.Frame) {
		var b Batch
		rest = b.take(rest, func(uint64) bool { return b.Count < partMessages })

		buffer := api.Buffers.Get(len(b.records))
		copy(*buffer, b.records)
		part.SetRecords(buffer)
		part.Blocks, part.ScannedSeq, part.TipSeq = whole.Blocks, b.Last, whole.TipSeq
		if len(rest) == 0 {
			part.ScannedSeq = whole.ScannedSeq
		}

		err := d.send(part)
		part.Release()
		if err != nil {
			return err
		}
	}
	return nil
}
