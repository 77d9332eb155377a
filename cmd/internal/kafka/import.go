// Package kafka imports Kafka topics into a cluster. docs/how-to/kafka.md describes the result for users.
//
// An import takes Kafka's end offsets as its targets, and merges the partitions by timestamp until it has reached them.
// To follow the topics, it does that again and again. So an idle partition delays nothing: it is at its target.
//
// Each atomic batch ends with checkpoints that say which offsets are stored, as in a mirror. Their condition is the seq
// of the previous checkpoint, so two imports can't both store the same records.
package kafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"math"
	"slices"
	"sync"
	"time"

	"chorale/client"
	"chorale/client/admin"
	"chorale/client/respell"
	"chorale/internal/message"
	"chorale/internal/wait"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	pollInterval = time.Second     // each batch has a checkpoint with all partitions, however few records it has
	noticeAfter  = 2 * time.Second // shorter waits are usual, such as those for a transaction
)

// Options say what to import. The fields correspond to the flags of chorale import.
type Options struct {
	Topics      []string // in Kafka
	Template    Template
	Checkpoints string // the checkpoints of the Kafka topic T are in the topic Checkpoints/T

	Follow    bool // continue after the end offsets, and wait for both sides without a limit
	SkipBad   bool // leave out records that no message can hold
	AllowGaps bool // continue if records are missing, or if a key's newest value is unknown

	Timeout   time.Duration           // how long to wait without progress
	Publisher client.PublisherOptions // says how to wait for the cluster

	Notify   func(text string) // gets warnings, and the reasons for waiting
	OnStatus func(Status)      // is called after each change of the status
}

// Status says how far an import is. The counts are those of this run.
type Status struct {
	Stored, Bytes uint64 // messages, and the size of their payloads
	TimesKept     uint64 // stored messages with an original time
	Skipped       uint64 // records that SkipBad has left out
	Respelled     uint64 // topics that have got their composed name

	Lag      int64     // the offsets that Kafka had at the last contact, and that aren't stored
	Complete time.Time // all that Kafka had at this time is stored; zero until the first targets are reached
}

// Import is one run of an import.
type Import struct {
	Options
	target       *client.Client
	reader       reader
	publisher    *client.Publisher
	names        respell.Names
	keys         keyOrder
	payloadLimit int

	pending, inFlight batch
	skipped           int

	mu     sync.Mutex
	status Status
}

// New returns an import from Kafka to a target. The caller closes both clients.
func New(kafka *kgo.Client, target *client.Client, o Options) *Import {
	if o.Follow {
		o.Publisher.GiveUpAfter = math.MaxInt64 / 2
	}

	im := &Import{Options: o, target: target, names: respell.Names{Target: target, Options: o.Publisher}}
	im.keys.seed = maphash.MakeSeed()
	im.reader = reader{
		kafka: kafka, admin: kadm.NewClient(kafka),
		bufferBytes: defaultBufferBytes, allowGaps: o.AllowGaps, notify: o.Notify,
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(o.Topics))) {
		im.reader.sources = append(im.reader.sources,
			&source{name: name, checkpointTopic: o.Checkpoints + "/" + name, partitions: map[int32]*partition{}})
	}
	return im
}

// Status returns the current status. Any goroutine may call it.
func (im *Import) Status() Status {
	im.mu.Lock()
	defer im.mu.Unlock()
	return im.status
}

func (im *Import) changeStatus(change func(*Status)) {
	im.mu.Lock()
	change(&im.status)
	im.mu.Unlock()
	im.OnStatus(im.Status())
}

// Run imports the topics. It returns nil only if all records are stored that Kafka had when it was called. With Follow,
// it ends only with an error, such as that of ctx. Call it once. After an error, a new import continues safely.
func (im *Import) Run(ctx context.Context) (err error) {
	if err := im.open(ctx); err != nil {
		return err
	}
	im.publisher, err = im.target.Publisher(im.Publisher)
	if err != nil {
		return err
	}
	defer im.publisher.Close(ctx)
	defer im.names.Close(ctx)

	for {
		began := time.Now()
		if err := im.catchUp(ctx); err != nil || !im.Follow {
			return cmp.Or(ctx.Err(), err)
		}
		if !wait.Sleep(ctx, pollInterval-time.Since(began)) {
			return ctx.Err()
		}
	}
}

// open reads the cluster's limits and the checkpoints.
func (im *Import) open(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, im.Timeout, client.ErrUnavailable)
	defer cancel()

	status, err := admin.New(im.target).Status(ctx, "")
	if err != nil {
		return err
	}
	im.payloadLimit = cmp.Or(int(status.GetSettings().GetPayloadLimit()), message.MaxPayloadBytes)

	for _, s := range im.reader.sources {
		err := im.restore(ctx, s)
		if errors.Is(err, client.ErrDenied) {
			err = fmt.Errorf("%w\nThe token must be able to publish and to subscribe there. "+
				"Before the first run, you can also choose other --checkpoints", err)
		}
		if err != nil {
			return fmt.Errorf("can't use the topic %s for checkpoints: %w", s.checkpointTopic, cmp.Or(context.Cause(ctx), err))
		}
	}
	return nil
}

// catchUp stores the records that Kafka has now. The targets stay the same while it waits, because with busy producers,
// the newest offsets of some partition always belong to an open transaction.
func (im *Import) catchUp(ctx context.Context) error {
	var moment time.Time // of the targets
	var told time.Time   // when the user last got the reason for waiting
	advanced := time.Now()

	for {
		before := im.reader.progress()
		err := im.attempt(ctx, &moment)
		if err == nil {
			if !told.IsZero() {
				im.Notify("the import continues")
			}
			im.changeStatus(func(s *Status) { s.Complete = moment })
			return im.reportDoubts()
		}
		if !errors.As(err, new(unavailable)) || ctx.Err() != nil {
			return err
		}

		now := time.Now()
		if im.reader.progress() != before {
			advanced = now
		}
		switch waited := now.Sub(advanced); {
		case waited >= im.Timeout && !im.Follow:
			return fmt.Errorf("the import hasn't reached Kafka's end offsets: %w", err)
		case waited >= noticeAfter && time.Since(told) >= time.Minute:
			im.Notify(fmt.Sprint("waiting for Kafka: ", err))
			told = now
		}
		wait.Sleep(ctx, pollInterval/2)
	}
}

// attempt stores as much as Kafka lets it read up to the targets. It sets them and their moment, unless it has one.
func (im *Import) attempt(ctx context.Context, moment *time.Time) error {
	asked := time.Now()
	if err := im.reader.refresh(ctx); err != nil {
		return err
	}
	if moment.IsZero() {
		*moment = asked
		for _, p := range im.reader.partitions {
			p.target = p.end
		}
	}
	im.changeStatus(func(s *Status) { s.Lag = im.reader.lag() })

	err := im.reader.merge(ctx, func(p *partition, r *record) error { return im.add(ctx, p, r) })
	if err != nil && !errors.As(err, new(unavailable)) && !errors.As(err, new(badRecord)) {
		return err
	}
	if err == nil {
		for _, s := range im.reader.sources {
			s.caughtUp = moment.UTC()
			s.warnedOfTombstones.Store(false)
		}
	}
	return cmp.Or(im.flush(ctx), err)
}
