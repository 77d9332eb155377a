package raftfsm

import (
	"cmp"
	"encoding/hex"
	"errors"
	"fmt"
	"time"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// ErrBadSettings means that a setting is out of range.
var ErrBadSettings = errors.New("bad settings")

// Settings apply to the whole cluster and can change while it runs. They are part of the replicated state
// because all nodes must agree on them. What a cluster accepts must not depend on which node is the leader.
type Settings struct {
	// SegmentBytes is the target size of a segment. A new segment starts when the records reach this total size.
	SegmentBytes int64 `json:"segment_bytes,omitzero"`
	// PayloadLimit is the largest payload of a message in bytes.
	PayloadLimit int64 `json:"payload_limit,omitzero"`
	// TopicLimit is the maximum number of topics. Each one takes memory on every node until it is forgotten; see Forget.
	// Long names count as more topics; see topic.Usage. The value 0 means no limit, and is only for tests.
	TopicLimit int64 `json:"topic_limit,omitzero"`

	// EraseInterval is the shortest time between two batches of erasures, in ns. 0 means DefaultEraseInterval.
	EraseInterval int64 `json:"erase_interval,omitzero"`
	// EraseWait is how long the status of an erasure waits for groups, in ns. 0 means DefaultEraseWait.
	// Groups may have copies of the messages until they have handled the deletion. The rewrite of files doesn't wait.
	EraseWait int64 `json:"erase_wait,omitzero"`

	// RecordPublisher makes the leader add message.PublisherHeader to each message. "" means Off.
	RecordPublisher Switch `json:"record_publisher,omitzero"`
}

// Switch is a setting that is On or Off. Unlike a bool, it has a zero value that changes nothing in Settings.With.
type Switch string

// The values of a Switch.
const On, Off Switch = "on", "off"

// DefaultEraseInterval is the EraseInterval of a new cluster. The other constants are the limits of that setting.
//
// A batch of 50 erasures can rewrite most of the history, so batches should be rare. But a month is a common legal
// deadline, and pinned objects and the generations of a backup can each add a week to the interval.
const (
	DefaultEraseInterval               = 7 * 24 * time.Hour
	MinEraseInterval, MaxEraseInterval = time.Second, 365 * 24 * time.Hour
)

// EraseEvery returns EraseInterval, or its default.
func (s Settings) EraseEvery() int64 { return cmp.Or(s.EraseInterval, int64(DefaultEraseInterval)) }

// DefaultEraseWait is the EraseWait of a new cluster. That setting has the same limits as EraseInterval.
const DefaultEraseWait = 24 * time.Hour

// WaitForGroups returns EraseWait, or its default.
func (s Settings) WaitForGroups() int64 { return cmp.Or(s.EraseWait, int64(DefaultEraseWait)) }

// DefaultTopicLimit is the TopicLimit of a new cluster whose first leader has enough memory. MaxTopicLimit is the
// highest value allowed.
const (
	DefaultTopicLimit = 10_000_000
	MaxTopicLimit     = topic.MaxTopics
)

// ClusterID is the random ID of a cluster.
type ClusterID [16]byte

// MarshalText returns 32 hexadecimal digits.
func (c ClusterID) MarshalText() ([]byte, error) { return fmt.Appendf(nil, "%x", c[:]), nil }

// UnmarshalText parses 32 hexadecimal digits.
func (c *ClusterID) UnmarshalText(text []byte) error {
	b, err := hex.DecodeString(string(text))
	if err != nil || len(b) != len(c) {
		return fmt.Errorf("cluster ID %.80q: want %d hexadecimal digits", text, 2*len(c))
	}
	copy(c[:], b)
	return nil
}

// DefaultProducerRetention is the ProducerRetention of a new cluster.
const DefaultProducerRetention = 90 * 24 * time.Hour

// Genesis is the first command of a cluster. It sets the cluster's ID and initial settings. The state keeps it,
// and later changes of the settings update that copy.
type Genesis struct {
	Cluster ClusterID `json:"cluster,omitzero"` // not zero
	// ProducerRetention is how long an idle producer is remembered, in ns of uptime. 0 means forever.
	// After that, its retries can't be recognized.
	ProducerRetention int64    `json:"producer_retention,omitzero"`
	Settings          Settings `json:"settings,omitzero"` // can be changed later

	// Capacity is the highest TopicLimit that the cluster has had. The limits of producers and registers follow it; see
	// capacity.go. With 0, their full limits apply.
	Capacity int64 `json:"capacity,omitzero"`
}

func (g Genesis) validate() error {
	switch {
	case g.Cluster == ClusterID{}:
		return fmt.Errorf("%w: the cluster's id is zero", ErrBadGenesis)
	case g.ProducerRetention < 0:
		return fmt.Errorf("%w: producer retention of %d ns", ErrBadGenesis, g.ProducerRetention)
	}

	if err := g.Settings.Check(); err != nil {
		return fmt.Errorf("%w: %w", ErrBadGenesis, err)
	}
	return nil
}

// Limits of Settings.SegmentBytes. Operators can't choose less than MinSegmentBytes, because tiny segments would
// mean too many files. Check doesn't enforce that minimum, so that tests and simulations can use smaller values.
const (
	MinSegmentBytes = 64 << 10
	MaxSegmentBytes = 4 << 30
)

// Check reports a setting that is out of range. The error wraps ErrBadSettings.
func (s Settings) Check() error {
	switch {
	case s.SegmentBytes < 1 || s.SegmentBytes > MaxSegmentBytes:
		return fmt.Errorf("%w: segment size of %d bytes: 1 to %d are allowed",
			ErrBadSettings, s.SegmentBytes, int64(MaxSegmentBytes))
	case s.PayloadLimit < 1 || s.PayloadLimit > message.MaxPayloadBytes:
		return fmt.Errorf("%w: payload limit of %d bytes: 1 to %d are allowed",
			ErrBadSettings, s.PayloadLimit, message.MaxPayloadBytes)
	case s.TopicLimit < 0 || s.TopicLimit > MaxTopicLimit:
		return fmt.Errorf("%w: topic limit of %d: 1 to %d are allowed", ErrBadSettings, s.TopicLimit, MaxTopicLimit)
	case s.EraseEvery() < int64(MinEraseInterval) || s.EraseEvery() > int64(MaxEraseInterval):
		return fmt.Errorf("%w: erase interval of %v: a second to a year is allowed",
			ErrBadSettings, time.Duration(s.EraseInterval))
	case s.WaitForGroups() < int64(MinEraseInterval) || s.WaitForGroups() > int64(MaxEraseInterval):
		return fmt.Errorf("%w: erase wait of %v: a second to a year is allowed",
			ErrBadSettings, time.Duration(s.EraseWait))
	case s.RecordPublisher != "" && s.RecordPublisher != On && s.RecordPublisher != Off:
		return fmt.Errorf("%w: record publisher is %.20q: want on or off", ErrBadSettings, s.RecordPublisher)
	}
	return nil
}

// With returns s updated with the non-zero fields of its argument. The other fields keep their values, so that
// concurrent changes to different settings don't undo each other.
func (s Settings) With(change Settings) Settings {
	return Settings{
		SegmentBytes:    cmp.Or(change.SegmentBytes, s.SegmentBytes),
		PayloadLimit:    cmp.Or(change.PayloadLimit, s.PayloadLimit),
		TopicLimit:      cmp.Or(change.TopicLimit, s.TopicLimit),
		EraseInterval:   cmp.Or(change.EraseInterval, s.EraseInterval),
		EraseWait:       cmp.Or(change.EraseWait, s.EraseWait),
		RecordPublisher: cmp.Or(change.RecordPublisher, s.RecordPublisher),
	}
}

// changeSettings applies the non-zero fields of the given settings.
func (f *FSM) changeSettings(_ uint64, change Settings) error {
	g := f.state.genesis
	g.Settings = g.Settings.With(change)
	if err := g.Settings.Check(); err != nil {
		return err
	}

	if g.Capacity != 0 { // it never shrinks, because that would evict producers or stop groups
		g.Capacity = max(g.Capacity, g.Settings.TopicLimit)
	}
	f.setGenesis(g)
	return nil
}

// setGenesis puts settings into force, with the limits and the size of segments that follow from them.
func (f *FSM) setGenesis(g Genesis) {
	f.mu.Lock()
	f.state.genesis = g
	f.followCapacity()
	f.mu.Unlock()

	f.publishRegisters() // shows readers the new limit of the registers
	f.genesis.Store(&g)
	f.history.SetTarget(g.Settings.SegmentBytes)
}

// Settings returns the settings in force on this node. They are zero until Genesis is applied. The method takes no
// lock, so it is cheap enough to call for each publish.
func (f *FSM) Settings() Settings { return f.genesis.Load().Settings }

// NearTopicLimit reports whether topics use more than 80% of the limit.
func (s Settings) NearTopicLimit(u topic.Usage) bool {
	return s.TopicLimit > 0 && u.Counted()*10 > s.TopicLimit*8
}
