package message

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
)

// Limits for all conditions of a batch together. They bound the time that the state machine needs for the batch.
const (
	MaxBatchFilters   = 1024
	MaxBatchWildcards = 16 // filters that contain "*" or "**"
)

// conditionHeadBytes is the size of a condition without its filters. The layout is:
//
//	offset size
//	0      8    since    seq
//	8      2    count    number of filters, at least 1
//	10          filters  for each: uint16 length, text
const conditionHeadBytes = 10

// Unchanged is the condition that no message or deletion after seq Since matches any of the filters. It gives
// publishers optimistic concurrency: "store this only if nothing has happened in orders/7/** since I read seq 100". It
// is part of a batch, but not of the stored message.
type Unchanged struct {
	Filters []string
	Since   uint64
}

// EncodedBytes returns an upper bound of what the condition adds to a batch.
func (u *Unchanged) EncodedBytes() int {
	n := conditionHeadBytes
	for _, f := range u.Filters {
		n += 2 + len(f)
	}
	return Stride(n)
}

func (u *Unchanged) append(dst []byte) []byte {
	dst = binary.LittleEndian.AppendUint64(dst, u.Since)
	dst = binary.LittleEndian.AppendUint16(dst, uint16(len(u.Filters)))
	for _, f := range u.Filters {
		dst = binary.LittleEndian.AppendUint16(dst, uint16(len(f)))
		dst = append(dst, f...)
	}
	return dst
}

// WhyChanged explains the outcome of an Unchanged that has failed. The seq is that of the outcome.
// tooOld means that the cluster can't decide, for example because it has forgotten topics that had later messages.
func WhyChanged(seq uint64, tooOld bool) string {
	switch {
	case tooOld:
		return "its seq is too old to tell whether its filters have matched; read up to the end of the stream, " +
			"and use that seq"
	case seq == 0:
		return "its seq is after the end of the stream, or was lost in a restore"
	}
	return fmt.Sprintf("the message or deletion with seq %d matches its filters", seq)
}

// FilterCount counts the filters of conditions.
type FilterCount struct{ All, Wildcards int }

// Add counts the filters of a condition, which may be nil.
func (c *FilterCount) Add(u *Unchanged) {
	if u == nil {
		return
	}
	c.All += len(u.Filters)
	for _, f := range u.Filters {
		if strings.Contains(f, "*") {
			c.Wildcards++
		}
	}
}

// Check returns an error if the filters don't fit into one batch.
func (c FilterCount) Check() error {
	if c.All > MaxBatchFilters || c.Wildcards > MaxBatchWildcards {
		return fmt.Errorf("the conditions have %d filters, %d of them with wildcards: at most %d and %d are allowed "+
			"in one batch; use fewer or wider filters", c.All, c.Wildcards, MaxBatchFilters, MaxBatchWildcards)
	}
	return nil
}

// HasConditions reports whether a batch says that it has an Unchanged. It looks only at the magic, and accepts any
// bytes.
func HasConditions(batch []byte) bool {
	return len(batch) >= BatchHeadBytes && binary.LittleEndian.Uint32(batch) == conditionsMagic
}

// conditionNumber returns which of the batch's conditions belongs to a record, counting from 1. It is 0 if none does.
// The field holds the head's checksum once the record is stamped, and is free until then.
func (r Record) conditionNumber() uint32 { return binary.LittleEndian.Uint32(r[36:]) }

// UnchangedOf returns the condition of one of the batch's records, or nil.
func (v *Batch) UnchangedOf(r Record) *Unchanged {
	if n := r.conditionNumber(); n > 0 {
		return &v.Conditions[n-1]
	}
	return nil
}

// parseConditions decodes what follows the records of a batch. It doesn't check the syntax of the filters.
func parseConditions(b []byte, count uint32) (out []Unchanged, filters FilterCount, err error) {
	errShort := errors.New("the conditions are too short")
	for range count {
		if len(b) < conditionHeadBytes {
			return nil, filters, errShort
		}
		u := Unchanged{Since: binary.LittleEndian.Uint64(b)}
		n := int(binary.LittleEndian.Uint16(b[8:]))
		if n == 0 {
			return nil, filters, errors.New("a condition has no filter")
		}
		if n > MaxBatchFilters { // don't even decode them
			return nil, filters, FilterCount{All: filters.All + n, Wildcards: filters.Wildcards}.Check()
		}

		for b = b[conditionHeadBytes:]; n > 0; n-- {
			if len(b) < 2 || int(binary.LittleEndian.Uint16(b)) > len(b)-2 {
				return nil, filters, errShort
			}
			end := 2 + int(binary.LittleEndian.Uint16(b))
			u.Filters = append(u.Filters, string(b[2:end]))
			b = b[end:]
		}

		filters.Add(&u)
		if err := filters.Check(); err != nil {
			return nil, filters, err
		}
		out = append(out, u)
	}

	if len(b) >= Align || !allZero(b) {
		return nil, filters, fmt.Errorf("the conditions are %d bytes too long", len(b))
	}
	return out, filters, nil
}
