package service

import (
	"context"
	"encoding/json"
	"slices"
	"time"

	"chorale/internal/access"
)

// This file records messages that the MQTT adapter acknowledges although they can never be stored. MQTT 3.1.1 can't
// refuse a single message, so a client would otherwise send it again after each reconnection. The audit log must show
// such a loss. So the caller waits for the record, unlike after a refused call. See docs/decisions/mqtt.md.

// dropQuota limits the records of a tenant on each node. While a caller waits, more drops gather for its next record.
var dropQuota = access.Quota{Bytes: 2 << 10}

// maxDropTopics limits the topics in a record. Mosquitto has at most 20 messages in flight.
const maxDropTopics = 32

// Drops are the messages of one client that share a record in the audit log.
type Drops struct {
	Client string
	Error  string // why the first message was refused
	topics []Drop
	others uint64 // messages whose topics exceed maxDropTopics
}

// Drop counts the messages of one topic that were dropped for one reason.
type Drop struct {
	Topic    string `json:"topic"`
	Reason   string `json:"reason"`
	Messages uint64 `json:"messages"`
	Bytes    uint64 `json:"bytes"` // of the payloads
}

// Add notes a message. The topic needn't be valid.
func (d *Drops) Add(topic, reason string, bytes int) {
	topic = Excerpt(topic) // shortened, and without secrets
	at := slices.IndexFunc(d.topics, func(t Drop) bool { return t.Topic == topic && t.Reason == reason })
	switch {
	case at >= 0:
		d.topics[at].Messages++
		d.topics[at].Bytes += uint64(bytes)
	case len(d.topics) < maxDropTopics:
		d.topics = append(d.topics, Drop{Topic: topic, Reason: reason, Messages: 1, Bytes: uint64(bytes)})
	default:
		d.others++
	}
}

// Messages returns how many messages were added.
func (d *Drops) Messages() uint64 {
	n := d.others
	for _, t := range d.topics {
		n += t.Messages
	}
	return n
}

// recordDrops writes even in a cluster that keeps no audit log otherwise.
func (s *Caller) recordDrops(ctx context.Context, d *Drops) (*struct{}, error) {
	r := s.newRecord("Drop")
	r.Refused = true
	r.Error = Excerpt(d.Error)
	r.Protocol = s.protocol
	r.Time = time.Now().UTC()
	r.Client = Excerpt(d.Client)
	r.Dropped = d.topics
	r.Suppressed = d.others

	encoded, err := json.Marshal(r)
	if err != nil {
		return nil, err
	}
	tenant := access.Scope{Token: s.policy().Tenant(s.token).Name + " (records of dropped messages)"}
	costs := publishCosts(nil, access.Limit{Scope: tenant, Quota: dropQuota}, 1, len(encoded))
	if err := s.meter.Admit(ctx, costs); err != nil {
		return nil, err
	}

	return &struct{}{}, s.record(ctx, r)
}
