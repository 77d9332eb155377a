package client

import (
	"chorale/api"
	"chorale/internal/packed"
	"chorale/internal/verify"
)

// A packed frame has several MiB of messages. The fetcher decompresses it, while the subscriber verifies and handles
// earlier messages, and passes it on as frames of the usual size.

// unpack returns the messages of a packed frame, or nil for another frame. After an error, it releases the frame.
func unpack(frame *api.Frame) (*packed.Unpacked, error) {
	if len(frame.PackedBytes()) == 0 {
		return nil, nil
	}

	messages, err := packed.Unpack(frame.PackedBytes())
	if err != nil {
		frame.Release()
	}
	return messages, err
}

// passAll is like pass, but also takes the result of unpack. The first part has the names, and all that explains
// missing messages. A node sends those ahead too, if they are many.
func (f *fetcher) passAll(out fetchResult, messages *packed.Unpacked) bool {
	if messages == nil {
		return f.pass(out)
	}

	defer messages.Release()
	(&api.Frame{Records: out.frame.Records, Packed: out.frame.Packed}).Release()
	out.frame.Records, out.frame.Packed = nil, nil

	whole := out.frame
	for !messages.Done() {
		records, last := messages.Take(defaultBatchBytes, api.Buffers.Get)
		if messages.Done() {
			last = whole.ScannedSeq
		}

		out.frame.SetRecords(records)
		out.frame.ScannedSeq = last
		out.frame.Deletions, whole.Deletions = verify.SplitDeletions(whole.Deletions, last)
		if !f.pass(out) {
			return false
		}

		out = fetchResult{node: out.node, frame: api.Frame{
			DeletedAsOf: whole.DeletedAsOf, TipSeq: whole.TipSeq, Stale: whole.Stale, Epoch: whole.Epoch,
			LastDeletion: whole.LastDeletion,
		}}
	}
	return true
}
