package api

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// In Go, a zero value means that there is no time or duration. In a message, the field is then unset. The functions of
// this file convert between the two. For the other direction of Duration, use the method AsDuration.

// Timestamp converts a time in ns since 1970 UTC. It returns nil for 0.
func Timestamp(ns int64) *timestamppb.Timestamp {
	if ns == 0 {
		return nil
	}
	return timestamppb.New(time.Unix(0, ns))
}

// Nanos is the inverse of Timestamp. For a time that doesn't fit, it returns the nearest one that does.
func Nanos(t *timestamppb.Timestamp) int64 { return int64(t.AsTime().Sub(time.Unix(0, 0))) }

// StartNanos is Nanos for the start of a read. It rounds down to whole microseconds, as nodes do with the end of a
// read. Otherwise a read until t and a read from t plus 1 µs could both miss a message.
func StartNanos(t *timestamppb.Timestamp) int64 {
	return int64(t.AsTime().Truncate(time.Microsecond).Sub(time.Unix(0, 0)))
}

// Time returns a timestamp in the local time zone. It returns the zero time for nil.
func Time(t *timestamppb.Timestamp) time.Time {
	if t == nil {
		return time.Time{}
	}
	return t.AsTime().Local()
}

// Duration converts a duration, or a number of ns. It returns nil for 0.
func Duration[T ~int64](d T) *durationpb.Duration {
	if d == 0 {
		return nil
	}
	return durationpb.New(time.Duration(d))
}
