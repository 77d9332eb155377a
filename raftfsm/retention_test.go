package raftfsm

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"chorale/internal/message"
	"chorale/segments"

	"pgregory.net/rapid"
)

// keptBy is a naive model of Retention: it deletes the oldest range as long as a limit is exceeded. older is
// the last message that exceeds the age limit.
func keptBy(r Retention, ranges []segments.Range, older uint64) (oldest uint64) {
	size := func(list []segments.Range) (n int64) {
		for _, x := range list {
			for _, f := range x.Files {
				n += f.Bytes
			}
		}
		return n
	}
	for len(ranges) > 1 {
		if !(r.Age > 0 && ranges[0].Last <= older) && !(r.Bytes > 0 && size(ranges[1:]) >= r.Bytes) {
			break
		}
		ranges = ranges[1:]
	}
	if len(ranges) == 0 {
		return 1
	}
	return ranges[0].First
}

func rangeOf(first, last uint64, bytes int64, files int) (out []segments.FileMeta) {
	for i := range files {
		out = append(out, segments.FileMeta{
			First: first, Last: last, Bytes: bytes, Hash: segments.Hash{byte(first), byte(i)},
		})
	}
	return out
}

func TestRetentionOldest(t *testing.T) {
	m := segments.Manifest{Files: slices.Concat(rangeOf(11, 20, 10, 2), rangeOf(21, 30, 10, 1), rangeOf(31, 40, 10, 3))}
	for _, c := range []struct {
		retention Retention
		older     uint64
		want      uint64
	}{
		{Retention{}, 40, 11},
		{Retention{Age: 1}, 19, 20},
		{Retention{Age: 1}, 20, 21},
		{Retention{Age: 1}, 40, 41},
		{Retention{Age: 1}, 0, 11},
		{Retention{Bytes: 41}, 0, 11},
		{Retention{Bytes: 40}, 0, 21},
		{Retention{Bytes: 31}, 0, 21},
		{Retention{Bytes: 30}, 0, 31},
		{Retention{Bytes: 1}, 0, 31},
		{Retention{Age: 1, Bytes: 30}, 20, 31}, // either limit
		{Retention{Age: 1, Bytes: 100}, 40, 41},
	} {
		if got := c.retention.Oldest(m, c.older); got != c.want {
			t.Errorf("%+v with %d messages too old: %d, want %d", c.retention, c.older, got, c.want)
		}
	}
	if got := (Retention{Age: 1}).Oldest(segments.Manifest{}, 1000); got != 1001 {
		t.Errorf("without files: %d", got)
	}
}

// TestRetentionModel applies random commands to two replicas, one of which often restarts from a snapshot.
// Both must keep the same messages as the model, without gaps, and write identical snapshots.
func TestRetentionModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		a, b := newFixture(rt, 400), newFixture(rt, 400)
		both := func(entry []byte) Result {
			ra, rb := a.apply(entry), b.apply(entry)
			if fmt.Sprint(ra.Err) != fmt.Sprint(rb.Err) {
				rt.Fatalf("%v on one replica, %v on the other", ra.Err, rb.Err)
			}
			return ra
		}

		var retention Retention
		now, oldest, point := int64(0), uint64(1), uint64(1) // the files begin at oldest
		for range rapid.IntRange(1, 40).Draw(rt, "steps") {
			now += rapid.Int64Range(0, 50).Draw(rt, "time passes") * int64(time.Second)
			switch rapid.IntRange(0, 6).Draw(rt, "what") {
			default: // publish
				var batch message.Builder
				for range rapid.IntRange(1, 8).Draw(rt, "messages") {
					batch.Add(0, message.Entry{
						Topic: fmt.Sprint("a/", rapid.IntRange(0, 3).Draw(rt, "topic")), Draft: message.Draft{Payload: make([]byte, 40)},
					})
				}
				both(EncodePublish(at(now), [][]byte{batch.Encode(nil, message.ProducerID{})}))

			case 1: // build the segments
				a.build()
				b.build()

			case 2: // set a policy, which may be invalid
				r := Retention{
					Age:   rapid.Int64Range(-1, 200).Draw(rt, "age") * int64(time.Second),
					Bytes: rapid.Int64Range(-1, 4000).Draw(rt, "bytes"),
				}
				if err := both(Encode(SetRetention{Retention: r})).Err; (err == nil) != (r.Age >= 0 && r.Bytes >= 0) {
					rt.Fatalf("%+v: %v", r, err)
				} else if err == nil {
					retention = r
				}

			case 3: // propose an expiry, which may go too far
				m := a.history.Manifest()
				older := a.fsm.Before(max(now, a.fsm.View().Uptime) - retention.Age)
				keep := max(point, keptBy(retention, m.Ranges(), older))
				if retention.Age > 0 {
					keep = max(keep, older+1)
				}
				x := Expire{
					Uptime: now,
					Oldest: rapid.OneOf(rapid.Just(keep), rapid.Uint64Range(0, a.fsm.View().LastSeq+2)).Draw(rt, "oldest"),
				}

				border := keptBy(Retention{Age: 1}, m.Ranges(), max(x.Oldest, 1)-1)
				err := both(Encode(x)).Err
				if want := (x.Oldest > point || border > oldest) && x.Oldest <= keep; (err == nil) != (want || x.Oldest == 0) {
					rt.Fatalf("expire before %d, of which %d must stay: %v", x.Oldest, keep, err)
				} else if want {
					oldest, point = border, max(point, x.Oldest)
				} else if err != nil && !errors.Is(err, ErrNotExpired) && !errors.Is(err, ErrDeletedAlready) {
					rt.Fatal(err)
				}

			case 4: // restore a snapshot
				s := b.snapshot()
				if rapid.Bool().Draw(rt, "the process ends") {
					b.open()
				}
				if err := b.restore(s); err != nil {
					rt.Fatal(err)
				}
			}

			if a.fsm.Oldest() != point || b.fsm.Oldest() != point {
				rt.Fatalf("the trim points are %d and %d, want %d", a.fsm.Oldest(), b.fsm.Oldest(), point)
			}
			if got := a.history.Oldest(); got != oldest || b.history.Oldest() != oldest {
				rt.Fatalf("the oldest is %d, on the other replica %d, want %d", got, b.history.Oldest(), oldest)
			}
		}

		whole(rt, a, oldest)
		whole(rt, b, oldest)
		a.build()
		b.build()
		if !bytes.Equal(a.snapshot(), b.snapshot()) {
			rt.Fatal("the replicas have different snapshots")
		}
	})
}

// whole checks that a replica has all messages from oldest on. Each must link to the previous one of its
// topic, and the first to a seq before oldest.
func whole(rt *rapid.T, f *fixture, oldest uint64) {
	next, last := oldest, map[uint32]uint64{}
	for _, r := range f.stream() {
		if prev := last[r.Topic()]; r.Seq() != next || prev > 0 && r.Prev() != prev || prev == 0 && r.Prev() >= oldest {
			rt.Fatalf("message %d, prev %d: want %d, prev %d", r.Seq(), r.Prev(), next, prev)
		}
		last[r.Topic()] = r.Seq()
		next++
	}
	if end := f.fsm.View().LastSeq; next != end+1 {
		rt.Fatalf("the stream ends before %d, its end is %d", next, end)
	}
}
