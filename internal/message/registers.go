package message

import (
	"bytes"
	"encoding/binary"
	"fmt"
)

// A register is a small value in the replicated state, with a version. A batch can end with records that write
// registers instead of adding messages to the stream. Such a batch is one atomic batch, and has no producer.
const (
	// RegisterPrefix begins the topic of a record that writes a register. The rest of the name is the register's key.
	RegisterPrefix = "_registers/"
	// MaxRegisterBytes limits the value of a register.
	MaxRegisterBytes = 128 << 10
)

// Write is a change of a register.
type Write struct {
	Key string // has the form of a topic
	// Value replaces the register's value. An empty value deletes the register.
	Value []byte
	// Expected, if not nil, is the version that the register must have. 0 means that it must not exist.
	Expected *uint64
	// CheckOnly leaves the register as it is, so that only Expected matters.
	CheckOnly bool

	undeletedSince *uint64 // set by UnlessDeleted
}

// UnlessDeleted adds a condition to a write with CheckOnly: no deletion after a seq matches a topic of the atomic
// batch's messages, or one of its InputsOf. For an atomic batch without messages, there must be no such deletion at
// all.
//
// A group's commit uses it, so that it doesn't bring back data that was deleted in the meantime.
func (w Write) UnlessDeleted(since uint64) Write {
	w.undeletedSince = &since
	return w
}

// UndeletedSince returns the argument of UnlessDeleted, or nil.
func (w Write) UndeletedSince() *uint64 { return w.undeletedSince }

// Entry returns the write as the element of an atomic batch. It must come after the atomic batch's messages.
func (w Write) Entry() Entry {
	e := Entry{Topic: RegisterPrefix + w.Key, Draft: Draft{Payload: w.Value}, Expected: w.Expected}
	if w.CheckOnly {
		e.Draft.Headers = []Header{{Key: "check"}}
		if w.undeletedSince != nil {
			e.Draft.Headers[0].Value = binary.AppendUvarint(nil, *w.undeletedSince)
		}
	}
	return e
}

// IsRegister reports whether a name in the topic table of a batch stands for a register.
func IsRegister(name []byte) bool { return bytes.HasPrefix(name, []byte(RegisterPrefix)) }

// NamesRegister reports whether the topic table of an encoded batch has a register. The batch needn't be valid.
// The service uses it to refuse such a batch from a client.
func NamesRegister(batch []byte) bool {
	if len(batch) < BatchHeadBytes {
		return false
	}

	rest := batch[BatchHeadBytes:]
	for count := binary.LittleEndian.Uint32(batch[32:]); count > 0 && len(rest) >= 2; count-- {
		end := min(2+int(binary.LittleEndian.Uint16(rest)), len(rest))
		if IsRegister(rest[2:end]) {
			return true
		}
		rest = rest[end:]
	}
	return false
}

// Writes returns the writes at the end of a batch, which share its memory. Its cost doesn't grow with a batch that has
// none. The error wraps ErrCorrupt.
func (v Batch) Writes() (writes []Write, err error) {
	if !IsRegister(v.Topics[len(v.Topics)-1]) {
		return nil, nil
	}
	if v.Producer != (ProducerID{}) || Record(v.Records).LeftInAtomicBatch() != v.Count {
		return nil, fmt.Errorf("%w: a batch with registers must be one atomic batch without a producer", ErrCorrupt)
	}

	for r := range Records(v.Records) {
		name := v.Topics[r.Topic()]
		if !IsRegister(name) {
			if len(writes) > 0 {
				return nil, fmt.Errorf("%w: a message to %s follows a register", ErrCorrupt, name)
			}
			continue
		}
		if err := checkBody(r.Body()); err != nil {
			return nil, err
		}

		w := Write{Key: string(name[len(RegisterPrefix):]), Value: r.Payload()}
		if len(w.Value) > MaxRegisterBytes {
			return nil, fmt.Errorf("%w: %s has %d bytes: at most %d are allowed",
				ErrCorrupt, name, len(w.Value), MaxRegisterBytes)
		}
		if version, ok := r.Expected(); ok {
			w.Expected = &version
		}

		// Only a write with CheckOnly has a header, whose value has the argument of UnlessDeleted.
		r.EachHeader(func(_ string, value []byte) bool {
			w.CheckOnly = true
			if seq, n := binary.Uvarint(value); n > 0 {
				w.undeletedSince = &seq
			}
			return false
		})
		writes = append(writes, w)
	}
	return writes, nil
}
