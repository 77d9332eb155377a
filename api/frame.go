package api

import (
	"sync"

	"chorale/internal/message"

	"google.golang.org/grpc/mem"
)

// Frame is a SubscribeResponse whose records are in a pooled buffer. The zero value is an empty response. Use
// it from one goroutine.
//
// Nodes and clients use it instead of the generated type, so that Codec can pass the records on without copying them.
type Frame struct {
	Opened     *Opened      // only in the first response
	Topics     []*TopicName // the names for the topic IDs that the subscriber doesn't know yet
	TrimPoints []*TrimPoint
	// Deleted lists topics whose messages retention has removed. Deletions on request are in the field Deletions.
	Deleted []*DeletedTopic
	// DeletedAsOf is the stream's last seq at the time the node computed Deleted.
	DeletedAsOf uint64
	ScannedSeq  uint64 // all matching messages up to this seq were sent
	TipSeq      uint64 // the newest seq that the node knows
	Stale       bool
	Epoch       uint64
	Throttled   string // names the quota that holds the next messages back, if any
	Warning     string
	Deletions   []*Deletion
	// LastDeletion is the seq of the newest deletion that the node has applied.
	LastDeletion uint64
	// TopicsReset, if not 0, says that the node names each topic again. A client that knows at least this many topics
	// should drop them, to bound its memory.
	TopicsReset uint32
	// KeepAliveMillis says when the next frame is due. 0 means KeepAlive.
	KeepAliveMillis uint64
	// Skipped has the links of the messages that a search has skipped; see message.Link.
	Skipped []byte

	// Records is nil or a reference that the owner of the frame must release.
	Records mem.Buffer
	// Packed is like Records, and replaces them; see package packed.
	Packed mem.Buffer
	// Blocks is nil unless some of the records may be stubs. A node must pack such a frame before it sends it.
	Blocks *Blocks

	memory *topicMemory // nil until AddTopic needs it
	text   []byte       // memory for the names that are decoded
}

// Blocks has the compressed bodies of messages that a node has yet to pack.
type Blocks = message.Blocks

// topicMemory is reusable memory for Frame.Topics. Reuse matters because a frame can have one TopicName per message,
// and a TopicName is often larger than the message.
type topicMemory struct {
	list    []*TopicName
	entries []*TopicName // every TopicName allocated so far
	used    int          // how many of the entries are in use
}

var topicMemories = sync.Pool{New: func() any { return new(topicMemory) }}

// AddTopic appends to f.Topics. The list is then valid until Release.
func (f *Frame) AddTopic(id uint32, name string) {
	if f.memory == nil {
		f.memory = topicMemories.Get().(*topicMemory)
		f.Topics = append(f.memory.list[:0], f.Topics...)
	}

	m := f.memory
	if m.used == len(m.entries) {
		more := make([]TopicName, min(m.used+1, 128))
		for i := range more {
			m.entries = append(m.entries, &more[i])
		}
	}

	t := m.entries[m.used]
	t.Id, t.Name = id, name
	f.Topics = append(f.Topics, t)
	m.used++
}

// SetRecords gives the frame its records, in a buffer from Buffers. The frame must have none yet. Release returns the
// buffer to the pool.
func (f *Frame) SetRecords(buffer *[]byte) { f.Records = mem.NewBuffer(buffer, Buffers) }

// GetKeepAliveMillis is like that of a SubscribeResponse.
func (f *Frame) GetKeepAliveMillis() uint64 { return f.KeepAliveMillis }

// RecordBytes returns the records. They are valid until Release.
func (f *Frame) RecordBytes() []byte { return bufferBytes(f.Records) }

// PackedBytes returns the packed batch. It is valid until Release.
func (f *Frame) PackedBytes() []byte { return bufferBytes(f.Packed) }

// HasMessages reports whether the frame has records, packed or not.
func (f *Frame) HasMessages() bool { return len(f.RecordBytes()) > 0 || len(f.PackedBytes()) > 0 }

// Pack replaces the records by their packed form, in a buffer from Buffers.
func (f *Frame) Pack(buffer *[]byte) {
	release(&f.Records)
	f.Packed, f.Blocks = mem.NewBuffer(buffer, Buffers), nil
}

// Release frees the records. It also frees f.Topics if AddTopic or the codec has filled that list. A sender calls it
// after SendMsg. A receiver calls it after it has finished reading the frame. Further calls do nothing.
func (f *Frame) Release() {
	release(&f.Records)
	release(&f.Packed)
	if m := f.memory; m != nil {
		m.list = f.Topics
		m.used = 0
		f.Topics = nil
		f.memory = nil
		topicMemories.Put(m)
	}
}

// BatchFrame is a PublishRequest whose batch is in a pooled buffer. Use it from one goroutine.
type BatchFrame struct {
	ID uint64
	// Batch is nil or a reference that the owner of the frame must release. To keep the batch for longer than the
	// frame, copy the reference and set this field to nil.
	Batch mem.Buffer

	// A node that forwards a batch sets this, so that the leader can check that the publisher's token is still valid.
	Credential []byte
}

// BatchBytes returns the batch. It is valid until Release.
func (f *BatchFrame) BatchBytes() []byte { return bufferBytes(f.Batch) }

// Release releases the batch. A publisher calls it after the acknowledgement, because it may have to resend the batch.
// A node calls it once the batch is in a Raft entry. Further calls do nothing.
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
