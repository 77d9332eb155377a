package node

import (
	"context"
	"errors"
	"io"
	"iter"
	"net"
	"net/http"
	"strconv"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/wait"
	"chorale/node/admission/budget"
	"chorale/node/monitor"
	"chorale/node/mqtt"
	"chorale/node/service"
	"chorale/node/status"
	"chorale/node/transport/secure"
	"chorale/node/transport/websocket"
	"chorale/node/web"

	"github.com/hashicorp/go-hclog"
)

// This file connects the MQTT broker to the process: its port, its place in the shutdown, and its metrics. Package
// mqtt speaks the protocol.

// acceptRetry is the pause after a failed Accept, usually for lack of file descriptors.
const acceptRetry = 50 * time.Millisecond

// mqttPort takes MQTT over TCP, TLS and WebSocket on one port. The first byte of each layer tells them apart.
type mqttPort struct {
	*countingListener
	broker         *mqtt.Broker
	checkWebSocket func(*http.Request) error
	log            hclog.Logger
	transports     sync.Map // the value of api.MQTTClient.Transport, by the client's address
	// ended is closed when all clients have left, and their sessions are saved.
	ended chan struct{}
}

// run serves clients until ctx ends, and then disconnects them.
func (m *mqttPort) run(ctx context.Context, tls *secure.Transport) error {
	defer close(m.ended)
	var clients sync.WaitGroup
	defer clients.Wait()

	listener := tls.Listen(m.countingListener, secure.MQTT)
	defer context.AfterFunc(ctx, func() { listener.Close() })()

	for {
		conn, err := listener.Accept()
		switch {
		case err == nil:
			clients.Go(func() { m.serve(ctx, conn) })
		case errors.Is(err, net.ErrClosed), !wait.Sleep(ctx, acceptRetry):
			return nil
		}
	}
}

func (m *mqttPort) serve(ctx context.Context, raw net.Conn) {
	defer raw.Close()
	c := service.Credentials{TLS: secure.State(raw), Address: raw.RemoteAddr().String()}

	// A shutdown closes the connection only during the upgrade. Afterwards, the broker disconnects the client.
	keep := context.AfterFunc(ctx, func() { raw.Close() })
	conn, transport, err := m.upgrade(ctx, raw, &c)
	if !keep() || err != nil {
		m.log.Debug("a connection has ended before its CONNECT", "address", c.Address, "reason", err)
		return
	}

	m.transports.Store(c.Address, transport)
	defer m.transports.Delete(c.Address)
	budget.Serve(ctx, conn, func(ctx context.Context, conn net.Conn) { m.broker.Serve(ctx, conn, c) })
}

// upgradeLimit is how long a client may take to show which transport it uses.
const upgradeLimit = 10 * time.Second

// upgrade returns the connection that carries the packets, and the name of its transport.
//
// For a web page, it removes the client certificate from c. A browser shows that for any page, so a script in an
// application's page would have the rights of an operator who visits it.
func (m *mqttPort) upgrade(
	ctx context.Context, raw net.Conn, c *service.Credentials,
) (conn net.Conn, transport string, err error) {
	raw.SetDeadline(time.Now().Add(upgradeLimit))
	defer raw.SetDeadline(time.Time{})

	first := make([]byte, 1)
	if _, err := io.ReadFull(raw, first); err != nil {
		return nil, "", err
	}

	// A WebSocket begins with an HTTP GET. MQTT itself begins with a CONNECT packet, whose first byte is 0x10.
	conn = &peeked{raw, first}
	state := secure.State(raw)
	switch isGET := first[0] == 'G'; {
	case !isGET && state == nil:
		return conn, "tcp", nil
	case !isGET:
		return conn, "tls", nil
	case state == nil:
		transport = "ws"
	default:
		transport = "wss"
	}

	conn, err = websocket.Accept(conn, "mqtt", func(r *http.Request) error {
		if web.FromOtherOrigin(r) {
			c.TLS = nil
		}

		r.TLS = state // as an http.Server would describe the request
		return m.checkWebSocket(r.WithContext(context.WithValue(ctx, http.LocalAddrContextKey, raw.LocalAddr())))
	})
	return conn, transport, err
}

// peeked is a connection whose first bytes were already read.
type peeked struct {
	net.Conn
	unread []byte
}

func (p *peeked) Read(b []byte) (int, error) {
	if len(p.unread) == 0 {
		return p.Conn.Read(b)
	}
	n := copy(b, p.unread)
	p.unread = p.unread[n:]
	return n, nil
}

// clients lists the connected clients whose identity the caller may see. It implements service.Options.MQTTClients.
func (m *mqttPort) clients(visible func(identity string) bool) iter.Seq[*api.MQTTClient] {
	return func(yield func(*api.MQTTClient) bool) {
		for _, c := range m.broker.Clients() {
			transport, open := m.transports.Load(c.Address)
			if open && visible(c.Identity) && !yield(&api.MQTTClient{
				ClientId: c.ID, Caller: c.Who, Address: c.Address, Version: c.Version, Transport: transport.(string),
				OpenTime: api.Timestamp(c.Connected.UnixNano()), Persistent: c.Persistent, Filters: c.Filters,
				Received: c.Received, Sent: c.Sent, InFlight: uint32(c.InFlight), Connected: true,
			}) {
				return
			}
		}
	}
}

// replicaContext returns the context that stops the replica. It ends after p.ctx, so that MQTT clients can save their
// sessions first.
func (p *process) replicaContext() context.Context {
	if p.mqttPort == nil {
		return p.ctx
	}

	ctx, stop := context.WithCancel(context.Background())
	context.AfterFunc(p.ctx, func() {
		defer stop()
		select {
		case <-p.mqttPort.ended:
		case <-time.After(p.config.mqttWait()):
		}
	})
	return ctx
}

// mqttWait returns the share of ShutdownTimeout in which MQTT clients save their sessions.
func (c Config) mqttWait() time.Duration {
	if c.MQTT == "" {
		return 0
	}
	return c.ShutdownTimeout / 5
}

// dropShown is how long a dropped message counts as a problem. Its client has got an acknowledgement, so only the
// operator can notice.
const dropShown = time.Hour

func (p *process) mqttDrops() []status.Problem {
	last := p.broker.LastDrop()
	if last == nil || time.Since(*last) > dropShown {
		return nil
	}
	return []status.Problem{{
		Kind: status.KindMQTTDrops, Severity: status.Warning, Summary: p.config.ID + " has dropped MQTT messages",
		Text: "it could never store them. The last one came at " + last.UTC().Format(time.RFC3339) +
			". The records with the action Drop name the clients and the reasons: see chorale subscribe _audit",
	}}
}

// addMQTTMetrics also applies to a node without an MQTT port. If it leads, it ends sessions and publishes wills.
func addMQTTMetrics(m *monitor.Metrics, b *mqtt.Broker) {
	m.AddGauge("mqtt_connections", "MQTT clients that are connected to this node.",
		func() float64 { return float64(b.Stats().Connections) })
	m.AddGauge("mqtt_sessions", "MQTT sessions of the whole cluster, with or without a connection.",
		func() float64 { return float64(b.Stats().Sessions) })

	m.AddCounter("mqtt_connects_total", "MQTT connections that this node has accepted.", nil,
		func() uint64 { return b.Stats().Connects })
	for cause := range b.Stats().Refused {
		m.AddCounter("mqtt_refused_total", "MQTT connections, messages and subscriptions that this node has refused.",
			map[string]string{"reason": mqtt.Cause(cause).String()}, func() uint64 { return b.Stats().Refused[cause] })
	}

	m.AddCounter("mqtt_dropped_total", "MQTT messages that this node has recorded and dropped.", nil,
		func() uint64 { return b.Stats().Dropped })
	m.AddCounter("mqtt_takeovers_total", "MQTT connections that were closed because their client ID connected again.", nil,
		func() uint64 { return b.Stats().Takeovers })
	m.AddCounter("mqtt_wills_total", "Wills that this node has published.", nil,
		func() uint64 { return b.Stats().Wills })
	m.AddCounter("mqtt_sessions_expired_total", "MQTT sessions that this node has ended after their expiry interval.", nil,
		func() uint64 { return b.Stats().Expired })
	m.AddCounter("mqtt_gaps_total", "Times that messages were deleted before an MQTT subscriber got them.", nil,
		func() uint64 { return b.Stats().Gaps })
	m.AddCounter("mqtt_skipped_total", "Messages that had expired, or were too large for their MQTT subscriber.", nil,
		func() uint64 { return b.Stats().Skipped })

	for qos := range b.Stats().Sent {
		label := map[string]string{"qos": strconv.Itoa(qos)}
		m.AddCounter("mqtt_received_total", "Messages from MQTT clients that were stored.", label,
			func() uint64 { return b.Stats().Received[qos] })
		m.AddCounter("mqtt_sent_total", "Messages sent to MQTT clients.", label,
			func() uint64 { return b.Stats().Sent[qos] })
	}
}
