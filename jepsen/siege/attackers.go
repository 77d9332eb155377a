package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"sync"
	"sync/atomic"
	"text/tabwriter"
	"time"

	"chorale/internal/wait"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
)

// This file runs the attacks of a siege, in a process of their own. It writes HTTP/2 frames by hand, because a client
// library wouldn't misbehave in these ways.
//
// That process has a low priority, because real attackers wouldn't take the nodes' processors. Most attacks have no
// credentials. Others are an end user's, or use the tokens of stuckTenants to imitate slow or buggy clients.

// plan is what the attackers know.
type plan struct {
	Nodes      []ports
	Secrets    map[string]string // of the stuckTenants, by name
	UserTokens []string          // one for each of the endUserAccounts
	Duration   time.Duration
	Sources    int    // IP addresses for each attack; 0 means the address of the honest clients
	Only       string // a regular expression for the names of the attacks to run
}

// ports has the addresses of a node, indexed by the constants below.
type ports [4]string

const (
	apiPort = iota
	httpPort
	raftPort
	gossipPort
	gossipPackets // the gossip port, with UDP
)

// result is what one attack has achieved on all nodes. Change its numbers atomically.
type result struct {
	Name                                  string
	Connections, Requests, Sent, Received int64
	// Ended counts the connections that ended before the siege did, and Lifetime is the time for which all
	// connections were open.
	Ended    int64
	Lifetime time.Duration
}

func printAttacks(results []*result) {
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "attack\tconnections\tended\tmean life\trequests\tMiB sent\tMiB received")
	for _, r := range results {
		life := (r.Lifetime / time.Duration(max(r.Connections, 1))).Round(time.Millisecond)
		fmt.Fprintf(w, "%s\t%d\t%d\t%v\t%d\t%d\t%d\n",
			r.Name, r.Connections, r.Ended, life, r.Requests, r.Sent>>20, r.Received>>20)
	}
	w.Flush()
}

// runAttackers runs all attacks at the same time, and prints their results as JSON.
func runAttackers(ctx context.Context, text string) error {
	var p plan
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return err
	}
	wanted, err := regexp.Compile(p.Only)
	if err != nil {
		return err
	}

	list := attacks(p)
	ctx, cancel := context.WithTimeout(ctx, p.Duration)
	defer cancel()

	var results []*result
	var all sync.WaitGroup
	for _, a := range list {
		if !wanted.MatchString(a.name) {
			continue
		}

		r := &result{Name: a.name}
		results = append(results, r)
		for i := range a.connections * len(p.Nodes) {
			var source net.IP
			if p.Sources > 0 {
				n := i / len(p.Nodes) % p.Sources
				source = net.IPv4(127, byte(len(results)), byte(n/250), byte(n%250+1))
			}
			all.Go(func() {
				wait.Sleep(ctx, time.Duration(i)*time.Millisecond) // so that all attacks get going together
				for wait.Sleep(ctx, time.Millisecond) {
					a.once(ctx, source, p.Nodes[i%len(p.Nodes)], r)
				}
			})
		}
	}

	all.Wait()
	return json.NewEncoder(os.Stdout).Encode(results)
}

// maneuver is one kind of attack. It keeps a number of connections to each node, and replaces those that end.
type maneuver struct {
	name        string
	port        int
	connections int
	run         func(*line)
}

// once opens one connection, runs the attack on it, and adds the figures to r.
func (a maneuver) once(ctx context.Context, source net.IP, node ports, r *result) {
	network := "tcp"
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: source}}
	if a.port == gossipPackets {
		network = "udp"
		dialer.LocalAddr = &net.UDPAddr{IP: source}
	}
	conn, err := dialer.DialContext(ctx, network, node[min(a.port, gossipPort)])
	if err != nil {
		return
	}
	if tcp, ok := conn.(*net.TCPConn); ok {
		tcp.SetLinger(0) // otherwise closed connections would use up the ports
	}

	atomic.AddInt64(&r.Connections, 1)
	start := time.Now()
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	a.run(&line{Conn: conn, ctx: ctx, result: r, stream: 1})
	conn.Close()

	if stop() {
		atomic.AddInt64(&r.Ended, 1)
	}
	atomic.AddInt64((*int64)(&r.Lifetime), int64(time.Since(start)))
}

// line is an attacker's connection. After its first error, all methods do nothing and return false.
type line struct {
	net.Conn
	ctx    context.Context
	result *result
	broken bool
	stream uint32 // the next ID
	frames bytes.Buffer
}

func (l *line) send(b []byte) bool {
	if !l.broken {
		n, err := l.Write(b)
		atomic.AddInt64(&l.result.Sent, int64(n))
		l.broken = err != nil
	}
	return !l.broken
}

func (l *line) count(requests int) { atomic.AddInt64(&l.result.Requests, int64(requests)) }

// drain reads until the connection ends.
func (l *line) drain() {
	for b := make([]byte, 4<<10); ; {
		n, err := l.Read(b)
		atomic.AddInt64(&l.result.Received, int64(n))
		if err != nil {
			return
		}
	}
}

// drip sends the bytes once a second, until the connection ends.
func (l *line) drip(b []byte) {
	for wait.Sleep(l.ctx, time.Second) && l.send(b) {
	}
}

// attackerTLS makes handshakes cheap for the attacker.
func attackerTLS(protocol string) *tls.Config {
	return &tls.Config{
		InsecureSkipVerify: true, NextProtos: []string{protocol}, CurvePreferences: []tls.CurveID{tls.X25519},
	}
}

func (l *line) secure(protocol string) {
	conn := tls.Client(l.Conn, attackerTLS(protocol))
	l.Conn = conn
	l.broken = conn.Handshake() != nil
}

// clientHello returns the first message of a handshake. Replaying it costs a node a key exchange and a signature.
func clientHello() []byte {
	near, far := net.Pipe()
	defer far.Close()
	go tls.Client(near, &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"h2"}}).Handshake()
	b := make([]byte, 16<<10)
	n, _ := io.ReadAtLeast(far, b, 1)
	return b[:n]
}

const maxWindow = 1<<31 - 1

// http2 begins HTTP/2. With a window of 0, the node can send no response bodies.
func (l *line) http2(window uint32) {
	l.secure("h2")
	l.frames.WriteString(http2.ClientPreface)
	f := http2.NewFramer(&l.frames, nil)
	f.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: window})
	f.WriteSettingsAck()
	f.WriteWindowUpdate(0, maxWindow-1<<16)
	l.flush()
}

func (l *line) flush() bool {
	defer l.frames.Reset()
	return l.send(l.frames.Bytes())
}

const frameBytes = 16 << 10

// frame queues a frame for a stream, or for the connection if id is 0.
func (l *line) frame(kind http2.FrameType, flags http2.Flags, id uint32, payload []byte) {
	n := len(payload)
	l.frames.Write([]byte{
		byte(n >> 16), byte(n >> 8), byte(n), byte(kind), byte(flags), byte(id >> 24), byte(id >> 16), byte(id >> 8),
		byte(id),
	})
	l.frames.Write(payload)
	if l.frames.Len() >= frameBytes {
		l.flush()
	}
}

// call queues a request, and returns its stream. Without finish, the node keeps waiting for more of the request.
func (l *line) call(headers, body []byte, finish bool) uint32 {
	id := l.stream
	l.stream += 2 // a client's streams have odd IDs
	l.count(1)

	flags := func(last bool, flag http2.Flags) http2.Flags {
		if last {
			return flag
		}
		return 0
	}

	kind := http2.FrameHeaders
	end := flags(finish && body == nil, http2.FlagHeadersEndStream)
	for len(headers) > 0 {
		n := min(len(headers), frameBytes)
		l.frame(kind, end|flags(n == len(headers), http2.FlagHeadersEndHeaders), id, headers[:n])
		kind = http2.FrameContinuation
		end = 0
		headers = headers[n:]
	}

	for len(body) > 0 && !l.broken {
		n := min(len(body), frameBytes)
		l.frame(http2.FrameData, flags(finish && n == len(body), http2.FlagDataEndStream), id, body[:n])
		body = body[n:]
	}
	return id
}

// headers encodes the headers of a request, so that any connection can send them. extraFields has pairs of names and
// values.
func headers(method, path, token string, extraFields ...string) []byte {
	fields := []string{
		":method", method, ":scheme", "https", ":path", path, ":authority", "localhost", "content-type", "application/grpc",
	}
	if token != "" {
		fields = append(fields, "authorization", "Bearer "+token)
	}
	fields = append(fields, extraFields...)

	var b bytes.Buffer
	e := hpack.NewEncoder(&b)
	for i := 0; i < len(fields); i += 2 {
		e.WriteField(hpack.HeaderField{Name: fields[i], Value: fields[i+1], Sensitive: true})
	}
	return b.Bytes()
}
