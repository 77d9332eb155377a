package api

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// AtSeq returns the moment after the message with this seq.
func AtSeq(seq uint64) *Moment { return &Moment{At: &Moment_Seq{Seq: seq}} }

// AtTime returns the moment after the last message at or before t.
func AtTime(t time.Time) *Moment { return &Moment{At: &Moment_Time{Time: timestamppb.New(t)}} }
