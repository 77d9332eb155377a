package message

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"
)

// A batch is what a publisher sends and what a Raft entry contains:
//
//	offset size
//	0      4    magic     "CHB1", or "CHBC" if the batch has conditions on filters
//	4      4    sum       CRC-32C of everything after it
//	8      4    size      bytes of the whole batch
//	12     4    count     number of records
//	16     16   producer  id of the producer; zero if the batch is not idempotent
//	32     4    topics    number of topics in the table
//	36     4    table     bytes of the table with its padding
//	40     8    instance  instance of the producer; zero if the producer was never opened
//	48     8    tenant    id of the publisher's tenant; the receiving node sets it
//	56          table     for each topic: uint16 length, name; then zeros up to a multiple of 8
//	            records   padded
//	            conditions on filters, in the order of their records; then zeros up to a multiple of 8
//
// An atomic batch is one or more messages that are stored together or not at all. Its messages are adjacent and share
// one producer number. Atomic batches are numbered consecutively. The table lists only the topics in use, ordered by
// first use.
//
// A record has no seq, prev or time until the state machine stamps it. So a batch uses these fields of the record's
// head for other values, which Number, Expected and LeftInAtomicBatch return.
const (
	batchMagic = 0x31424843 // "CHB1"
	// conditionsMagic lets a node see without parsing that a batch has conditions on filters.
	conditionsMagic = 0x43424843 // "CHBC"
	// BatchHeadBytes is the size of a batch's head.
	BatchHeadBytes = 56
	// MaxBatchBytes limits a batch. One message of the largest size fits.
	MaxBatchBytes = MaxRecordBytes + (64 << 10)
	// MaxBatchMessages limits the number of records in a batch.
	MaxBatchMessages = 1 << 16
)

// ProducerID identifies a producer. Zero means none.
type ProducerID [16]byte

// Batch is a decoded batch. Its slices point into the encoded bytes.
type Batch struct {
	Producer ProducerID
	Instance uint64
	Tenant   uint64

	Topics  [][]byte // topic names; Record.Topic returns an index into this slice
	Count   int      // number of records
	Records []byte   // padded

	// Conditions are copies, in the order of their records; see UnchangedOf. Filters counts their filters.
	Conditions []Unchanged
	Filters    FilterCount
}

// Number returns the producer number of a record in a batch. A producer numbers its atomic batches, so
// retries can be detected.
func (r Record) Number() uint64 { return r.Seq() }

// Expected returns the publish condition of a record in a batch. The message is stored only if the topic's
// last sequence number equals the returned seq. If seq is 0, the topic must not exist. ok is false if the
// record has no condition.
func (r Record) Expected() (seq uint64, ok bool) {
	if p := r.Prev(); p > 0 {
		return p - 1, true
	}
	return 0, false
}

// LeftInAtomicBatch returns how many messages are left in the atomic batch, including this record.
func (r Record) LeftInAtomicBatch() int { return int(r.Time()) }

// BatchBytes returns the length of the batch at the start of b, and whether b contains the whole batch.
func BatchBytes(b []byte) (n int, ok bool) {
	if len(b) < BatchHeadBytes {
		return 0, false
	}
	n = int(binary.LittleEndian.Uint32(b[8:]))
	return n, n >= BatchHeadBytes && n <= len(b)
}

// BatchCount returns the number of messages in a valid batch.
func BatchCount(b []byte) int { return int(binary.LittleEndian.Uint32(b[12:])) }

// ParseBatch decodes a batch from a client. It checks everything except the topic names and filters. Errors wrap
// ErrCorrupt.
func ParseBatch(b []byte) (Batch, error) { return parseBatch(b, true) }

// ReadBatch is like ParseBatch, but faster. It checks the checksum of the batch, but not the bodies of the records.
func ReadBatch(b []byte) (Batch, error) { return parseBatch(b, false) }

// SetProducer replaces the producer and the tenant of a valid batch, in place. The new ID must be zero if and only if
// the old one is.
//
// The receiving node gives each token its own producer IDs, so that nobody can make another's messages pass as retries.
func SetProducer(batch []byte, id ProducerID, tenant uint64) {
	copy(batch[16:32], id[:])
	binary.LittleEndian.PutUint64(batch[48:], tenant)
	binary.LittleEndian.PutUint32(batch[4:], Sum(batch[8:]))
}

// CheckBatchSum checks only the checksum of a batch, which must have a complete head. The error wraps ErrCorrupt.
func CheckBatchSum(b []byte) error {
	if got, want := Sum(b[8:]), binary.LittleEndian.Uint32(b[4:]); got != want {
		return fmt.Errorf("%w: batch checksum %08x, want %08x", ErrCorrupt, got, want)
	}
	return nil
}

func parseBatch(b []byte, bodies bool) (Batch, error) {
	if n, ok := BatchBytes(b); !ok || n != len(b) {
		return Batch{}, fmt.Errorf("%w: a batch of %d bytes has a different size in its head", ErrCorrupt, len(b))
	}
	if len(b) > MaxBatchBytes {
		return Batch{}, fmt.Errorf("%w: batch of %d bytes: at most %d are allowed", ErrCorrupt, len(b), MaxBatchBytes)
	}
	if m := binary.LittleEndian.Uint32(b); m != batchMagic && m != conditionsMagic {
		return Batch{}, fmt.Errorf("%w: batch starts with %08x, want %08x", ErrCorrupt, m, uint32(batchMagic))
	}
	if err := CheckBatchSum(b); err != nil {
		return Batch{}, err
	}

	out := Batch{Count: BatchCount(b), Producer: ProducerID(b[16:32])}
	out.Instance = binary.LittleEndian.Uint64(b[40:])
	out.Tenant = binary.LittleEndian.Uint64(b[48:])
	if out.Producer == (ProducerID{}) && out.Instance != 0 {
		return Batch{}, fmt.Errorf("%w: the batch has an instance, but no producer", ErrCorrupt)
	}

	topics := int(binary.LittleEndian.Uint32(b[32:]))
	table := int(binary.LittleEndian.Uint32(b[36:]))
	if out.Count == 0 || out.Count > MaxBatchMessages {
		return Batch{}, fmt.Errorf("%w: batch of %d messages: 1 to %d are allowed", ErrCorrupt, out.Count, MaxBatchMessages)
	}
	if table > len(b)-BatchHeadBytes || table%Align != 0 || topics > out.Count {
		return Batch{}, fmt.Errorf("%w: table of %d topics, %d bytes, for %d messages in %d bytes",
			ErrCorrupt, topics, table, out.Count, len(b))
	}

	var err error
	out.Topics, err = parseTable(b[BatchHeadBytes:BatchHeadBytes+table], topics)
	if err != nil {
		return Batch{}, err
	}

	out.Records = b[BatchHeadBytes+table:]
	rest, conditions, err := out.check(bodies)
	if err != nil {
		return Batch{}, err
	}

	if HasConditions(b) != (conditions > 0) || len(b)%Align != 0 {
		return Batch{}, fmt.Errorf("%w: a batch of %d bytes starts with %q and has %d conditions",
			ErrCorrupt, len(b), b[:4], conditions)
	}
	if conditions > 0 {
		out.Conditions, out.Filters, err = parseConditions(rest, conditions)
		if err != nil {
			return Batch{}, fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
		out.Records = out.Records[:len(out.Records)-len(rest)]
	}
	return out, nil
}

func parseTable(b []byte, count int) ([][]byte, error) {
	names := make([][]byte, 0, count)
	for range count {
		if len(b) < 2 || int(binary.LittleEndian.Uint16(b)) > len(b)-2 {
			return nil, fmt.Errorf("%w: the topic table is too short", ErrCorrupt)
		}
		n := int(binary.LittleEndian.Uint16(b))
		names = append(names, b[2:2+n:2+n])
		b = b[2+n:]
	}

	if len(b) >= Align || !allZero(b) {
		return nil, fmt.Errorf("%w: the topic table is %d bytes too long", ErrCorrupt, len(b))
	}
	return names, nil
}

// check checks the records. It returns what follows them, and how many of them have a condition on filters.
func (v *Batch) check(bodies bool) (rest []byte, conditions uint32, err error) {
	rest = v.Records
	left := 0           // messages that the current atomic batch still needs
	number := uint64(0) // producer number of the previous message
	used := 0           // topics seen so far; the table must be in the order of first use

	for i := range v.Count {
		r, tail, err := Split(rest)
		if err != nil {
			return nil, 0, fmt.Errorf("message %d of the batch: %w", i, err)
		}
		if !allZero(rest[len(r):Stride(len(r))]) {
			return nil, 0, fmt.Errorf("%w: message %d of the batch: padding is not zero", ErrCorrupt, i)
		}

		if n := r.conditionNumber(); n != 0 {
			if conditions++; n != conditions {
				return nil, 0, fmt.Errorf("%w: message %d of the batch: condition %d, want %d", ErrCorrupt, i, n, conditions)
			}
		}

		topic := int(r.Topic())
		if topic >= len(v.Topics) || topic > used {
			return nil, 0, fmt.Errorf("%w: message %d of the batch: topic %d of %d, after %d",
				ErrCorrupt, i, topic, len(v.Topics), used)
		}
		used = max(used, topic+1)

		if bodies {
			if got, want := Sum(r.Body()), binary.LittleEndian.Uint32(r[32:]); got != want {
				return nil, 0, fmt.Errorf("%w: message %d of the batch: body checksum %08x, want %08x",
					ErrCorrupt, i, got, want)
			}
			if err := checkBody(r.Body()); err != nil {
				return nil, 0, fmt.Errorf("message %d of the batch: %w", i, err)
			}
		}

		if err := v.checkAtomicBatch(i, r, left, number); err != nil {
			return nil, 0, err
		}
		rest = tail
		left = r.LeftInAtomicBatch() - 1
		number = r.Number()
	}

	extraBytes := len(rest) != 0 && conditions == 0
	if extraBytes || used != len(v.Topics) {
		return nil, 0, fmt.Errorf("%w: the batch has %d bytes and %d topics too many",
			ErrCorrupt, len(rest), len(v.Topics)-used)
	}
	return rest, conditions, nil
}

// checkAtomicBatch checks that message i begins or continues an atomic batch. The argument left says how many more
// messages the current atomic batch needs. The argument number is the previous message's producer number.
func (v *Batch) checkAtomicBatch(i int, r Record, left int, number uint64) error {
	// In a batch, the time field counts the messages that are left in the atomic batch.
	begins := left == 0
	badStart := begins && (r.Time() < 1 || r.Time() > int64(v.Count-i))
	badContinuation := !begins && r.LeftInAtomicBatch() != left
	if badStart || badContinuation {
		return fmt.Errorf("%w: message %d of the batch: %d messages left in its atomic batch, want %d",
			ErrCorrupt, i, r.Time(), left)
	}

	want := number
	switch {
	case v.Producer == ProducerID{}:
		want = 0
	case i == 0:
		want = max(r.Number(), 1) // any number except 0
	case begins:
		want++
	}
	if r.Number() != want {
		return fmt.Errorf("%w: message %d of the batch: producer number %d, want %d", ErrCorrupt, i, r.Number(), want)
	}
	return nil
}

func allZero(b []byte) bool {
	for _, c := range b {
		if c != 0 {
			return false
		}
	}
	return true
}

// Builder builds batches. The zero value is ready to use. It is not safe for concurrent use.
type Builder struct {
	topics  map[string]uint32
	table   []byte
	records []byte
	count   int

	conditions     []byte
	conditionCount uint32
	filters        FilterCount
}

// Entry is a message for a batch.
type Entry struct {
	Topic string
	Draft Draft
	// Expected, if not nil, is the last sequence number that the topic must have. 0 means that the topic must not exist.
	Expected *uint64
	// Unchanged, if not nil, is a condition on filters. It must have at least one, and each must be valid.
	Unchanged *Unchanged
}

// Grow makes room for records of n more bytes; see Draft.EncodedBytes.
func (b *Builder) Grow(n int) { b.records = slices.Grow(b.records, n) }

// Add adds an atomic batch. number is its producer number, or 0 if the batch has no producer. Add
// doesn't check size limits.
func (b *Builder) Add(number uint64, entries ...Entry) {
	if b.topics == nil {
		b.topics = make(map[string]uint32)
	}

	for i, e := range entries {
		start := len(b.records)
		b.records = appendRecord(b.records, e.Draft)
		r := Record(b.records[start:])

		var condition uint64
		if e.Expected != nil {
			condition = min(*e.Expected, math.MaxUint64-1) + 1 // avoids overflow; no real seq is this large
		}
		binary.LittleEndian.PutUint32(r[4:], b.topic(e.Topic))
		binary.LittleEndian.PutUint64(r[8:], number)
		binary.LittleEndian.PutUint64(r[16:], condition)
		binary.LittleEndian.PutUint64(r[24:], uint64(len(entries)-i))

		if e.Unchanged != nil {
			b.conditionCount++
			binary.LittleEndian.PutUint32(r[36:], b.conditionCount)
			b.conditions = e.Unchanged.append(b.conditions)
			b.filters.Add(e.Unchanged)
		}
		b.count++
	}
}

func (b *Builder) topic(name string) uint32 {
	id, ok := b.topics[name]
	if !ok {
		id = uint32(len(b.topics))
		b.topics[name] = id
		b.table = binary.LittleEndian.AppendUint16(b.table, uint16(len(name)))
		b.table = append(b.table, name...)
	}
	return id
}

// Count returns the number of messages in the batch.
func (b *Builder) Count() int { return b.count }

// Bytes returns the length of the encoded batch.
func (b *Builder) Bytes() int {
	return BatchHeadBytes + Stride(len(b.table)) + len(b.records) + Stride(len(b.conditions))
}

// FiltersWith counts the filters that the batch would have with one more atomic batch.
func (b *Builder) FiltersWith(entries ...Entry) FilterCount {
	count := b.filters
	for i := range entries {
		count.Add(entries[i].Unchanged)
	}
	return count
}

// Encode appends the encoded batch to dst.
func (b *Builder) Encode(dst []byte, producer ProducerID) []byte {
	return b.EncodeInstance(dst, producer, 0)
}

// EncodeInstance is like Encode, for an instance of a producer that was opened.
func (b *Builder) EncodeInstance(dst []byte, producer ProducerID, instance uint64) []byte {
	start := len(dst)
	dst = append(dst, make([]byte, BatchHeadBytes)...)
	dst = pad(append(dst, b.table...), len(b.table))
	dst = append(dst, b.records...)
	dst = pad(append(dst, b.conditions...), len(b.conditions))

	h := dst[start:]
	binary.LittleEndian.PutUint32(h, batchMagic)
	if b.conditionCount > 0 {
		binary.LittleEndian.PutUint32(h, conditionsMagic)
	}
	binary.LittleEndian.PutUint32(h[8:], uint32(len(h)))
	binary.LittleEndian.PutUint32(h[12:], uint32(b.count))
	copy(h[16:32], producer[:])
	binary.LittleEndian.PutUint32(h[32:], uint32(len(b.topics)))
	binary.LittleEndian.PutUint32(h[36:], uint32(Stride(len(b.table))))
	binary.LittleEndian.PutUint64(h[40:], instance)
	binary.LittleEndian.PutUint32(h[4:], Sum(h[8:]))
	return dst
}

// Reset removes all messages from the batch. The Builder can then be used again.
func (b *Builder) Reset() {
	clear(b.topics)
	b.table = b.table[:0]
	b.records = b.records[:0]
	b.count = 0

	b.conditions = b.conditions[:0]
	b.conditionCount = 0
	b.filters = FilterCount{}
}
