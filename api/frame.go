package api

import "google.golang.org/grpc/mem"

// Frame is a SubscribeResponse whose records are in a pooled buffer. The zero value is an empty response. Use it from one goroutine.
type Frame struct {
	Opened     *Opened
	Topics     []*TopicName
	TrimPoints []*TrimPoint
	Deleted    []*DeletedTopic
	// DeletedAsOf is the stream's last seq at the time the node computed Deleted.
	DeletedAsOf uint64
	ScannedSeq  uint64
	TipSeq      uint64
	Stale       bool
	// Records is nil or a reference that the owner of the frame must release.
	Records mem.Buffer

	spare []TopicName // memory for AddTopic
}

// AddTopic appends to f.Topics. It allocates many entries at once, because a frame can have a name for each message.
func (f *Frame) AddTopic(id uint32, name string) {
	if len(f.spare) == 0 {
		f.spare = make([]TopicName, min(len(f.Topics)+1, 128))
	}
	t := &f.spare[0]
	t.Id, t.Name = id, name
	f.Topics, f.spare = append(f.Topics, t), f.spare[1:]
}

// RecordBytes returns the records. They are valid until Release.
func (f *Frame) RecordBytes() []byte { return bufferBytes(f.Records) }

// Release frees the buffer. A sender calls it after SendMsg. A receiver calls it when it no longer needs the
// records. Further calls do nothing.
func (f *Frame) Release() { release(&f.Records) }

// BatchFrame is a PublishRequest whose batch is in a pooled buffer. Use it from one goroutine.
type BatchFrame struct {
	ID uint64
	// Batch is nil or a reference that the owner of the frame must release. To keep the batch for longer than the
	// frame, copy the reference and set this field to nil.
	Batch mem.Buffer

	// Only nodes set these; see PublishRequest.
	TokenID   uint64
	TokenHash string
}

// BatchBytes returns the batch. It is valid until Release.
func (f *BatchFrame) BatchBytes() []byte { return bufferBytes(f.Batch) }

// Release releases the batch. A publisher calls it after the acknowledgement, because it may have to resend the batch. A
// node calls it once the batch is in a Raft entry. Further calls do nothing.
func (f *BatchFrame) Release() { release(&f.Batch) }

func bufferBytes(b mem.Buffer) []byte {
	if b == nil {
		return nil
	}
	return b.ReadOnlyData()
}

func release(b *mem.Buffer) {
	if *b != nil {
		(*b).Free()
		*b = nil
	}
}
