package kafka

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// reader reads the partitions of some Kafka topics. It isn't safe for concurrent use.
type reader struct {
	kafka       *kgo.Client
	admin       *kadm.Client
	sources     []*source
	partitions  []*partition // of all sources
	bufferBytes int
	allowGaps   bool
	notify      func(string)

	connected bool // Kafka has described all topics once
}

// source is a Kafka topic.
type source struct {
	name       string
	id         kadm.TopicID // zero if it isn't known, as before Kafka 2.8
	partitions map[int32]*partition

	// caughtUp is the last moment at which all records were taken, or else the start of the first import. It has no
	// monotonic reading, because that stands still while the machine sleeps. It is zero if a checkpoint doesn't have it.
	caughtUp           time.Time
	doubts             doubts
	warnedOfTombstones atomic.Bool
	warnedOfDoubts     bool

	checkpointTopic string
	checkpointSeq   uint64 // 0 before the first checkpoint
	checkpoint      []byte // the last one that this run has sent
}

// unavailable is an error that can end by itself.
type unavailable struct{ error }

func (u unavailable) Unwrap() error { return u.error }

// addPartition adds a partition that is read from an offset on.
func (r *reader) addPartition(s *source, number int32, next int64) {
	s.partitions[number] = &partition{source: s, number: number, next: next}
	r.partitions = append(r.partitions, s.partitions[number])
}

// listing is what Kafka says about the topics.
type listing struct {
	topics                kadm.TopicDetails
	ends, stables, starts kadm.ListedOffsets
}

// list asks for the ends before the stable offsets. So if a record is below an end, then all records that were
// committed before it are below the stable offsets, in whichever partition, and take part in the same merge.
func (r *reader) list(ctx context.Context) (l listing, err error) {
	var names []string
	for _, s := range r.sources {
		names = append(names, s.name)
	}

	l.topics, err = r.admin.ListTopicsWithInternal(ctx, names...)
	if err != nil {
		return l, err
	}
	for _, name := range names {
		if err := l.topics[name].Err; err != nil {
			return l, fmt.Errorf("the topic %s: %w", name, err)
		}
	}

	l.ends, err = r.admin.ListEndOffsets(ctx, names...)
	if err != nil {
		return l, err
	}
	l.stables, err = r.admin.ListCommittedOffsets(ctx, names...)
	if err != nil {
		return l, err
	}
	l.starts, err = r.admin.ListStartOffsets(ctx, names...)
	if err != nil {
		return l, err
	}

	for _, p := range l.topics.TopicsList() {
		for _, number := range p.Partitions {
			if err := l.check(p.Topic, number); err != nil {
				return l, fmt.Errorf("partition %d of %s: %w", number, p.Topic, err)
			}
		}
	}
	return l, nil
}

// check returns an error unless the listing has all offsets of a partition.
func (l listing) check(topic string, number int32) error {
	for _, offsets := range []kadm.ListedOffsets{l.ends, l.stables, l.starts} {
		switch o, listed := offsets.Lookup(topic, number); {
		case !listed:
			return kerr.LeaderNotAvailable
		case o.Err != nil:
			return o.Err
		}
	}
	return nil
}

// refresh learns the partitions, with their leaders and offsets.
func (r *reader) refresh(ctx context.Context) error {
	l, err := r.list(ctx)
	if late, ok := errors.AsType[net.Error](err); ok && late.Timeout() {
		return unavailable{fmt.Errorf("the brokers don't answer: %w", err)}
	}
	if err != nil && !r.connected && isMistake(err) {
		return fmt.Errorf("can't read from Kafka: %w\nCheck the topics, the brokers, and the flags for TLS and SASL", err)
	}
	if err != nil {
		return unavailable{err}
	}

	for _, s := range r.sources {
		if err := r.update(s, l); err != nil {
			return err
		}
	}
	r.connected = true
	return nil
}

// isMistake reports whether an error of the first contact comes from a wrong name, certificate or password.
func isMistake(err error) bool {
	failed, _ := errors.AsType[*net.OpError](err)
	down := failed != nil && failed.Op == "dial" || errors.As(err, new(*kadm.ShardErrors)) // all brokers, or some
	return errors.Is(err, kerr.UnknownTopicOrPartition) || !down && !kerr.IsRetriable(err)
}

// update applies a listing to a source, and checks that Kafka still has what comes next.
func (r *reader) update(s *source, l listing) error {
	const startOver = "To import it from its beginning, choose new --checkpoints"

	t := l.topics[s.name]
	if known := (s.id != kadm.TopicID{}); known && s.id != t.ID {
		return fmt.Errorf("the Kafka topic %s was created again, or is in another cluster, so the offsets in %s don't "+
			"apply to it. %s", s.name, s.checkpointTopic, startOver)
	}
	s.id = t.ID

	// The first import begins with the oldest records that Kafka has. A partition that is added later begins at 0.
	first := len(s.partitions) == 0
	if first {
		s.caughtUp = time.Now().UTC()
	}
	var deleted int64
	for number := range t.Partitions {
		start := int64(0)
		if first {
			start = l.starts[s.name][number].Offset
			deleted += start
		}
		if s.partitions[number] == nil {
			r.addPartition(s, number, start)
			s.partitions[number].untouched = first && start < l.ends[s.name][number].Offset
		}
	}
	if deleted > 0 {
		r.notify(fmt.Sprintf("Kafka has already deleted the first %d offsets of %s, so the import begins after them",
			deleted, s.name))
	}

	for number, p := range s.partitions {
		detail, listed := t.Partitions[number]
		if !listed {
			return unavailable{fmt.Errorf("the brokers don't know %v", p)}
		}
		p.leader, p.leaderEpoch = detail.Leader, detail.LeaderEpoch
		p.end, p.stable = l.ends[s.name][number].Offset, l.stables[s.name][number].Offset

		if p.next > p.end {
			return fmt.Errorf("%v ends before the offset %d, but the import has read it up to %d: "+
				"Kafka has lost records, or the topic was created again. %s", p, p.end, p.next-1, startOver)
		}
		if start := l.starts[s.name][number].Offset; p.next < start && p.download == nil {
			gap := fmt.Sprintf("Kafka has deleted the offsets %d to %d of %v before they were imported", p.next, start-1, p)
			if !r.allowGaps {
				return errors.New(gap + ". To continue without them, add --allow-gaps")
			}
			r.notify("warning: " + gap)
			p.next = start
		}
	}
	return nil
}

// lag returns how many offsets the partitions have after their positions.
func (r *reader) lag() (offsets int64) {
	for _, p := range r.partitions {
		offsets += max(0, p.end-p.position())
	}
	return offsets
}

// progress returns a number that grows whenever records are decoded or taken.
func (r *reader) progress() (offsets int64) {
	for _, p := range r.partitions {
		offsets += p.next + p.position()
	}
	return offsets
}
