// Package laps makes a history of any length, by repeating a stream or by drawing its messages. Each message follows
// from its seq, so a benchmark can compare what it receives with what was published, without storing the history.
//
// A lap is one pass through a repeating stream. With a lap of 1,000 messages, the seqs 7 and 1,007 have the same topic.
package laps

import (
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"

	"chorale/internal/topic"
	"chorale/internal/tsv"
)

// Quiet is the topic of the first message of each lap, in a stream that repeats.
const Quiet = "quiet/lap"

// Stream is an endless sequence of messages, with seqs from 1. It is immutable.
type Stream struct {
	topics []string // in tree order
	shape  shape    // nil if the stream repeats the following lines
	lines  []line   // of one lap
	text   []byte   // the payloads of all lines
	random int      // how many pseudo-random bytes follow the payload of a line
}

// line is one message of a lap.
type line struct {
	topic      uint32 // index in Stream.topics
	start, end uint32 // of the payload in Stream.text
}

// builder collects the lines of a lap.
type builder struct {
	Stream
	ids map[string]uint32
}

func newBuilder(random int) *builder {
	b := &builder{Stream: Stream{random: random}, ids: map[string]uint32{}}
	b.add(b.intern(Quiet), "x")
	return b
}

func (b *builder) intern(name string) uint32 {
	id, ok := b.ids[name]
	if !ok {
		id, name = uint32(len(b.topics)), strings.Clone(name)
		b.ids[name] = id
		b.topics = append(b.topics, name)
	}
	return id
}

func (b *builder) add(id uint32, payload string) {
	start := len(b.text)
	b.text = append(b.text, payload...)
	b.lines = append(b.lines, line{id, uint32(start), uint32(len(b.text))})
}

// finish numbers the topics in tree order, so that a subtree is an interval.
func (b *builder) finish() *Stream {
	s := b.Stream
	slices.SortFunc(s.topics, topic.Compare)

	renumbered := make([]uint32, len(s.topics))
	for i, name := range s.topics {
		renumbered[b.ids[name]] = uint32(i)
	}
	for i := range s.lines {
		s.lines[i].topic = renumbered[s.lines[i].topic]
	}
	return &s
}

// Read returns the stream that repeats a file of package tsv. A payload is the line's short payload, followed by the
// given number of random bytes.
func Read(path string, random int) (*Stream, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()

	b := newBuilder(random)
	for l, err := range tsv.Lines(f) {
		if err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}
		if int64(len(b.text))+int64(len(l.Short)) > math.MaxUint32 {
			return nil, fmt.Errorf("%s has more than 4 GiB of payloads: use a part of it", path)
		}
		b.add(b.intern(l.Topic), l.Short)
	}

	if len(b.lines) == 1 {
		return nil, fmt.Errorf("%s has no messages", path)
	}
	return b.finish(), nil
}

// Lap returns the number of messages in a lap.
func (s *Stream) Lap() uint64 {
	if s.shape != nil {
		return drawnLap
	}
	return uint64(len(s.lines))
}

// Topics returns all topics in tree order. Don't modify the slice.
func (s *Stream) Topics() []string { return s.topics }

// Message returns the topic of a message, and appends its payload to dst.
func (s *Stream) Message(dst []byte, seq uint64) (name string, payload []byte) {
	id, payload := s.message(dst, seq)
	return s.topics[id], payload
}

// message is like Message, but returns an index in s.topics.
func (s *Stream) message(dst []byte, seq uint64) (id uint32, payload []byte) {
	if s.shape != nil {
		return s.shape.topic(seq), s.shape.appendPayload(dst, seq)
	}

	l := s.lines[(seq-1)%s.Lap()]
	dst = append(dst, s.text[l.start:l.end]...)
	end := len(dst) + s.random
	for state := mix(seq); len(dst) < end; state++ {
		dst = binary.LittleEndian.AppendUint64(dst, mix(state))
	}
	return l.topic, dst[:end]
}

// mix is a step of splitmix64.
func mix(z uint64) uint64 {
	z *= 0x9e3779b97f4a7c15
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}

// String describes the stream. Different streams have different descriptions.
func (s *Stream) String() string {
	if s.shape != nil {
		return s.shape.String()
	}

	sum := crc32.ChecksumIEEE(s.text)
	var b []byte
	for _, l := range s.lines {
		b = binary.LittleEndian.AppendUint32(append(b[:0], s.topics[l.topic]...), l.end)
		sum = crc32.Update(sum, crc32.IEEETable, b)
	}
	return fmt.Sprintf("%d topics, %d messages per lap, %d random bytes per payload, checksum %08x",
		len(s.topics), len(s.lines), s.random, sum)
}

// ParseLength converts a length such as 500k, 10M, 1G or 20laps to a number of messages.
func (s *Stream) ParseLength(text string) (uint64, error) {
	digits := strings.TrimRight(text, "kMGlaps")
	unit := map[string]uint64{"": 1, "k": 1e3, "M": 1e6, "G": 1e9, "lap": s.Lap(), "laps": s.Lap()}[text[len(digits):]]
	n, err := strconv.ParseUint(digits, 10, 32)
	if err != nil || n*unit == 0 {
		return 0, fmt.Errorf("%q is not a length: use a number of messages (500k, 10M, 1G) or laps (20laps)", text)
	}
	return n * unit, nil
}

// Source says where a stream comes from.
type Source struct {
	Shape    string // a key of flagsOfShape
	File     string // "" for generated bursts
	Topics   int    // of generated bursts
	Random   int    // bytes that are added to each payload of bursts
	Accounts int
	Level    string // of the ID of an account or symbol

	flags *flag.FlagSet
}

var flagsOfShape = map[string][]string{
	"bursts":   {"stream", "topics", "random"},
	"accounts": {"accounts", "id-level"},
	"market":   {"id-level"},
	"article":  {},
}

// Flags defines the flags that choose a stream. Call it before Open.
func (o *Source) Flags(f *flag.FlagSet) {
	o.flags = f
	f.StringVar(&o.Shape, "shape", "bursts", "the stream: bursts, accounts, market or article")
	f.IntVar(&o.Accounts, "accounts", 100_000, "`number` of accounts")
	f.StringVar(&o.Level, "id-level", "middle", "where a topic names its account or symbol: second, middle or last")
	f.StringVar(&o.File, "stream", "", "repeat this `file` (.tsv or .tsv.zst) instead of a generated stream")
	f.IntVar(&o.Topics, "topics", 1_000_000, "topics of the generated stream; a lap has 4 messages per topic")
	f.IntVar(&o.Random, "random", 32, "random `bytes` added to each payload")
}

// checkShape refuses an unknown shape, and the flags of other shapes.
func (o Source) checkShape() (err error) {
	own, known := flagsOfShape[o.Shape]
	if !known {
		return fmt.Errorf("unknown shape %q: use bursts, accounts, market or article", o.Shape)
	}

	o.flags.Visit(func(f *flag.Flag) {
		for _, names := range flagsOfShape {
			if slices.Contains(names, f.Name) && !slices.Contains(own, f.Name) {
				err = fmt.Errorf("-%s doesn't apply to the shape %s: remove it, or change -shape", f.Name, o.Shape)
			}
		}
	})
	return err
}

// Open reads or generates the stream.
func (o Source) Open() (*Stream, error) {
	if err := o.checkShape(); err != nil {
		return nil, err
	}

	switch {
	case o.Level != "second" && o.Level != "middle" && o.Level != "last":
		return nil, errors.New("-id-level must be second, middle or last")
	case o.Accounts < 1 || o.Accounts > maxTopics/3:
		return nil, fmt.Errorf("-accounts must be 1 to %d", maxTopics/3)
	case o.Shape == "accounts":
		return Accounts(o.Accounts, o.Level), nil
	case o.Shape == "market":
		return market(o.Level), nil
	case o.Shape == "article":
		return article(), nil
	case o.Random < 0:
		return nil, errors.New("-random must not be negative")
	case o.File != "":
		return Read(o.File, o.Random)
	case o.Topics < 1 || o.Topics > maxTopics:
		return nil, fmt.Errorf("-topics must be 1 to %d", maxTopics)
	}
	return Generate(o.Topics, o.Random), nil
}
