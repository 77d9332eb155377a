package rpc

import (
	"errors"
	"fmt"

	"chorale/internal/message"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// The limits in this file keep a request from using far more memory than it has bytes. They apply to all fields of all
// requests, before those are decoded. Handlers have the exact limits, which are lower.

const (
	// maxMetadataBytes limits the headers of a call. HTTP/2 compresses them, so one byte can expand to a 4 KiB header.
	maxMetadataBytes = 16 << 10

	// maxUserRequestBytes limits the request of an end user, who sends only filters and a position. A read copies its
	// request and its filters, and closing the connection doesn't stop that. HTTP has the same limit.
	maxUserRequestBytes = 128 << 10

	// These limit the entries in the lists and maps of a whole request. An entry of five bytes can need over 100 bytes
	// when it is decoded.
	maxHeaders      = 1 << 19
	maxOtherEntries = 1 << 15

	// maxTextBytes limits each string and bytes field, unless it holds content. Handlers parse such fields, and quote them
	// in errors. Over HTTP, the limit on the URL does the same.
	maxTextBytes = 128 << 10

	// maxExtraFields is how many more fields a message may have than its type, without the entries of lists. That leaves
	// room for those of newer clients. Protobuf lets any field occur many times, and the decoder allocates for each.
	maxExtraFields = 32
)

// holdsContent reports whether a field may be as large as the request. The texts of failures are cut, not refused.
func holdsContent(f protoreflect.FieldDescriptor) bool {
	switch f.FullName() {
	case "chorale.v1.Message.payload", "chorale.v1.Message.text", "chorale.v1.Message.failure",
		"chorale.v1.Failure.reason", "chorale.v1.PublishRequest.batch", "chorale.v1.AuditRequest.record":
		return true
	}
	return false
}

var errMalformed = errors.New("the request isn't valid proto3: use a client that is generated from the .proto files")

var errUserRequestTooLarge = fmt.Errorf("a request with a user token can have at most %s: use fewer filters",
	message.Size(maxUserRequestBytes))

// listEntries counts the entries in all lists and maps of a request.
type listEntries struct{ messages, headers, others int }

func (e *listEntries) total() int { return e.messages + e.headers + e.others }

// check applies the limits to an encoded message, and counts its entries. It stops at the first violation, and
// allocates nothing until then.
func (e *listEntries) check(b []byte, d protoreflect.MessageDescriptor) error {
	fields := d.Fields()
	for singles := 0; len(b) > 0; {
		number, value, rest, ok := nextField(b)
		if !ok {
			return errMalformed
		}
		b = rest

		f := fields.ByNumber(number)
		if f != nil && f.Cardinality() == protoreflect.Repeated {
			if err := e.add(f, value); err != nil {
				return err
			}
		} else if singles++; singles > fields.Len()+maxExtraFields {
			return fmt.Errorf("a %s has too many unknown or repeated fields: send each field once", d.Name())
		}

		switch {
		case f == nil:
		case f.Message() != nil:
			if err := e.check(value, f.Message()); err != nil {
				return err
			}
		case len(value) > maxTextBytes && !holdsContent(f):
			return fmt.Errorf("the field %s of a %s is too large: it has %s; send a shorter value",
				f.Name(), d.Name(), message.Size(len(value)))
		}
	}
	return nil
}

// add counts an occurrence of a repeated field.
func (e *listEntries) add(f protoreflect.FieldDescriptor, value []byte) error {
	counter, limit := &e.others, maxOtherEntries
	switch f.FullName() {
	case "chorale.v1.SendRequest.messages", "chorale.v1.CommitRequest.messages":
		counter, limit = &e.messages, message.MaxBatchMessages
	case "chorale.v1.Message.headers":
		counter, limit = &e.headers, maxHeaders
	}

	*counter++
	if f.IsPacked() { // each byte can be a number
		*counter += len(value)
	}

	switch {
	case *counter > limit:
		return fmt.Errorf("the request has more than %d list entries in %s: send fewer at a time", limit, f.Name())
	case len(value) == 0 && f.IsList() && f.Message() != nil: // these cost the most per byte, and none is valid
		return fmt.Errorf("the request has an empty entry in %s: fill it in, or leave it out", f.Name())
	}
	return nil
}

// nextField splits off the first field of a message. The value is nil for a number. It refuses groups, which proto3
// doesn't have: skipping 10 KB of nested ones takes a megabyte of stack.
func nextField(b []byte) (number protowire.Number, value, rest []byte, ok bool) {
	number, wire, size := protowire.ConsumeTag(b)
	if size < 0 || wire == protowire.StartGroupType {
		return 0, nil, nil, false
	}

	b = b[size:]
	if wire == protowire.BytesType {
		value, size = protowire.ConsumeBytes(b)
	} else {
		size = protowire.ConsumeFieldValue(number, wire, b)
	}
	if size < 0 {
		return 0, nil, nil, false
	}
	return number, value, b[size:], true
}
