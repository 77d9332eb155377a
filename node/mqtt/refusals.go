package mqtt

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"chorale/internal/access"
	"chorale/node/mqtt/names"
	"chorale/node/mqtt/packet"
	"chorale/node/service"

	"github.com/hashicorp/go-hclog"
)

// This file tells the operator what the node refuses. Before version 5, MQTT can hardly tell the client.

// Cause is the class of a refusal.
type Cause int

// The guide to monitoring describes the causes.
const (
	causeCredentials Cause = iota
	causeProtocol
	causeDenied
	causeInvalid
	causeTooLarge
	causeQuota
	causeEvicted
	causeUnavailable
	causeNotification // a bridge may not publish its own state, which is harmless
	causes            // their number
)

// String returns the name in metrics and logs.
func (c Cause) String() string {
	return [causes]string{
		"credentials", "protocol", "denied", "invalid", "too_large", "quota", "evicted", "unavailable", "notification",
	}[c]
}

// permanent reports whether a message with this cause would always be refused.
func (c Cause) permanent() bool { return c == causeDenied || c == causeInvalid || c == causeTooLarge }

// errEvicted is wrapped if the node has closed a connection to protect itself.
var errEvicted = errors.New("the node has evicted the connection")

func causeOf(err error) Cause {
	switch {
	case errors.Is(err, errNotification):
		return causeNotification
	case errors.Is(err, errEvicted), errors.Is(err, errNotReading):
		return causeEvicted
	}

	switch kindOf(err) {
	case service.Unauthenticated:
		return causeCredentials
	case service.Denied:
		return causeDenied
	case service.Invalid:
		return causeInvalid
	case service.Exhausted:
		return causeQuota
	}

	e, ok := errors.AsType[*packet.Error](err)
	if !ok {
		return causeUnavailable
	}
	switch e.Reason {
	case packet.NotAuthorized, packet.BadCredentials, packet.BadAuthMethod:
		return causeCredentials
	case packet.TopicNameInvalid, packet.TopicFilterInvalid, packet.ClientIDInvalid:
		return causeInvalid
	case packet.PacketTooLarge:
		return causeTooLarge
	case packet.QuotaExceeded:
		return causeQuota
	case packet.ServerUnavailable, packet.ServerBusy:
		return causeUnavailable
	case packet.AdministrativeAction:
		return causeEvicted
	}
	return causeProtocol
}

// These say in the log what the node has done.
const (
	refusedConnection   = "refused an MQTT connection"
	closedConnection    = "closed an MQTT connection"
	refusedMessage      = "refused an MQTT message"
	refusedSubscription = "refused an MQTT subscription"
	refusedWill         = "refused the will of an MQTT client"
	droppedMessage      = "dropping an MQTT message"
	skippedMessage      = "skipped a message for an MQTT subscriber"
	ignoredNotification = "ignored the notification of an MQTT bridge"
)

// topicError is an error that ends a connection, with the topic or the filter that has caused it.
type topicError struct {
	error
	topic string
}

func (e topicError) Unwrap() error { return e.error }

// refusal describes what a client didn't get. A field is empty if it doesn't apply, or isn't known.
type refusal struct {
	what                        string // one of the constants above
	tenant                      tenant
	who, client, address, topic string
	cause                       Cause
	err                         error
}

// tenant is the tenant of a client. The zero value stands for all unauthenticated callers.
type tenant struct {
	id    access.ID
	known bool
}

// report counts a refusal, and logs it at a limited rate. Each refusal passes through here.
func (b *Broker) report(r refusal) {
	b.counts.refused[r.cause].Add(1)
	if !b.logged.admit(r) {
		return
	}

	fields := []any{"reason", r.cause.String()}
	for _, f := range [][2]string{
		{"client", r.client}, {"topic", r.topic}, {"caller", r.who}, {"address", r.address}, {"error", r.err.Error()},
	} {
		if f[1] != "" {
			fields = append(fields, f[0], hclog.Quote(service.Excerpt(f[1])))
		}
	}
	b.log.Warn(r.what, fields...)
}

// report is Broker.report for this connection.
func (c *conn) report(what, topic string, err error) {
	r := refusal{what: what, client: c.session.ClientID, address: c.address, topic: topic, cause: causeOf(err), err: err}
	if c.identity != nil {
		r.tenant, r.who = tenant{c.identity.Tenant, true}, c.identity.Who
	}
	if c.caller == nil && r.cause.permanent() { // unauthenticated callers must not raise the alert for these causes
		r.cause = causeProtocol
	}
	c.broker.report(r)
}

// reportEnd reports why a connection ends, unless the client has left, its session is over, or the node is stopping.
func (c *conn) reportEnd(what string, err error) {
	about, _ := errors.AsType[topicError](err)
	switch e := explain(err, packet.TypeDisconnect); {
	case c.call.Evicted() != "":
		c.report(what, about.topic, fmt.Errorf("%w: %s", errEvicted, c.call.Evicted()))
	case e == errTakenOver, e == errEnded, e == errShuttingDown, e != nil && e.Reason == packet.KeepAliveTimeout:
	case e != nil, errors.Is(err, errNotReading):
		c.report(what, about.topic, err)
	}
}

// reportWill reports that the will of the session in a register was refused.
func (b *Broker) reportWill(of service.Register, w *will, err error) {
	r := refusal{
		what: refusedWill, tenant: tenant{of.Tenant(), true}, topic: names.MQTT(w.Topic), cause: causeOf(err), err: err,
	}
	if s, _ := decodeSession(of); s != nil {
		r.client = s.ClientID
	}
	b.report(r)
}

// In each logPeriod, the log gets at most linesPerClient lines about a client, and linesPerTenant about a tenant.
const logPeriod, linesPerClient, linesPerTenant = time.Minute, 5, 20

// logLimit decides which refusals are logged. Its zero value is ready to use. It is safe for concurrent use.
type logLimit struct {
	mu    sync.Mutex
	since time.Time
	lines map[tenant][]logLine
}

// logLine identifies a line, so that repeats leave room for other lines. Its texts are hashed, as they can be long.
type logLine struct {
	client, topic string
	cause         Cause
}

func (l *logLimit) admit(r refusal) bool {
	line := logLine{digest(r.who, r.client), digest(r.what, r.topic), r.cause}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lines == nil || time.Since(l.since) >= logPeriod {
		l.since, l.lines = time.Now(), map[tenant][]logLine{}
	}

	lines, own := l.lines[r.tenant], 0
	for _, earlier := range lines {
		if earlier.client == line.client {
			own++
		}
	}

	if len(lines) >= linesPerTenant || own >= linesPerClient || slices.Contains(lines, line) {
		return false
	}
	l.lines[r.tenant] = append(lines, line)
	return true
}
