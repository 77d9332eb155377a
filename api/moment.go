package api

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// A Moment is a point of the stream. Requests use it to say where a read ends, or as of when it wants a topic's value.
// The empty Moment is the current end. These functions spare callers the nested types of the generated oneof.

// AtSeq returns the moment after the message with this seq.
func AtSeq(seq uint64) *Moment { return &Moment{At: &Moment_Seq{Seq: seq}} }

// AtTime returns the moment after the last message at or before t.
func AtTime(t time.Time) *Moment { return &Moment{At: &Moment_Time{Time: timestamppb.New(t)}} }
