package main

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"chorale/api"
	"chorale/internal/verify"
	"chorale/internal/wait"

	"golang.org/x/net/http2"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"
)

// This file has the attacks that need no valid token, and the building blocks of all attacks. A maneuver lists a name,
// a port, the number of connections to each node, and a function that misuses one connection (a line).
//
// On a line, secure begins TLS, and call queues a request. drain discards all that arrives, and drip sends its bytes
// once per second. Both go on until the connection ends. A window is HTTP/2's limit on what the node may send.

// endless is a number of requests that no attack reaches.
const endless = 1 << 29

func attacks(p plan) []maneuver {
	return slices.Concat(unauthenticatedAttacks(), stuckClients(p), endUserAttacks(p))
}

// encode returns a gRPC message.
func encode(m proto.Message) []byte {
	b, err := proto.Marshal(m)
	if err != nil {
		panic(err) // all strings are UTF-8
	}
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(b))), b...)
}

// calls returns an attack that repeats a request on HTTP/2, and then keeps its connection alive. It takes what the node
// sends, but with a window of 0, that includes no bodies.
func calls(n int, window uint32, headers, body []byte, finish bool) func(*line) {
	return func(l *line) {
		l.http2(window)
		go l.drain()
		l.repeat(n, headers, body, finish)
	}
}

// deaf is like calls, but never reads from its socket.
func deaf(n int, headers, body []byte) func(*line) {
	return func(l *line) {
		l.http2(maxWindow)
		l.repeat(n, headers, body, true)
	}
}

func (l *line) repeat(n int, headers, body []byte, finish bool) {
	for i := 0; i < n && !l.broken; i++ {
		l.call(headers, body, finish)
	}
	l.flush()
	l.drip([]byte{0, 0, 0, 0xfe, 0, 0, 0, 0, 0}) // a frame of an unknown type, which the node ignores
}

// rapidReset returns an attack that cancels each request at once.
func rapidReset(headers, body []byte) func(*line) {
	return func(l *line) {
		l.http2(maxWindow)
		go l.drain()
		for !l.broken {
			l.frame(http2.FrameRSTStream, 0, l.call(headers, body, true), []byte{0, 0, 0, byte(http2.ErrCodeCancel)})
		}
	}
}

// frameFlood returns an attack that makes one request, and then sends settings and priorities.
func frameFlood(headers, body []byte) func(*line) {
	return func(l *line) {
		l.http2(maxWindow)
		go l.drain()
		for l.call(headers, body, true); !l.broken; l.count(2) {
			l.frame(http2.FrameSettings, 0, 0, nil)
			l.frame(http2.FramePriority, 0, 1, []byte{0, 0, 0, 0, 1})
		}
	}
}

// slowly returns an attack that sends the start of an HTTP/1 request, and then one byte per second.
func slowly(start []byte) func(*line) {
	return func(l *line) {
		l.secure("http/1.1")
		l.count(1)
		l.send(start)
		l.drip([]byte("x"))
	}
}

// pipelined returns an attack that repeats an HTTP/1 request without waiting for responses.
func pipelined(request []byte, read bool) func(*line) {
	return func(l *line) {
		l.secure("http/1.1")
		if read {
			go l.drain()
		}
		for l.send(request) {
			l.count(1)
		}
	}
}

// heldBack returns an attack that repeats an HTTP/1 request, and holds back its last byte. All connections send that
// byte at the same moment, so the node gets the work of all requests at once, however slowly it has read them.
func heldBack(request []byte) func(*line) {
	const releaseEvery = 30 * time.Second // a node waits a minute for a request
	last := len(request) - 1

	return func(l *line) {
		l.secure("http/1.1")
		go l.drain()
		for l.send(request[:last]) {
			release := time.Now().Truncate(releaseEvery).Add(releaseEvery)
			if wait.Sleep(l.ctx, time.Until(release)) && l.send(request[last:]) {
				l.count(1)
			}
		}
	}
}

// forgedResume returns an HTTP/1 request whose position has a right checksum, and a filter with 63,000 levels. The
// token can be "".
func forgedResume(token string) []byte {
	position := verify.PositionPrefix + "cluster=x&filters=x&seq=1"
	for i := range 12 { // Go doesn't hash the keys of a smaller map
		position += fmt.Sprintf("&pinned=1+%d/**", i)
	}
	position += "&pinned=2+" + strings.Repeat("/", 63_000)
	sum := crc32.Checksum([]byte(position), crc32.MakeTable(crc32.Castagnoli))

	return get("/v1/messages?filter="+largeTopic, token, fmt.Sprintf("Last-Event-ID: %s&sum=%08x", position, sum))
}

func unauthenticatedAttacks() (list []maneuver) {
	hello := clientHello()
	garbage := make([]byte, 1<<20)
	rand.Read(garbage)

	names := ports{apiPort: "API", httpPort: "HTTP", raftPort: "Raft", gossipPort: "gossip"}
	for port, name := range names {
		list = append(list,
			maneuver{name + ": silent connections", port, 300, (*line).drain},
			maneuver{name + ": connection flood", port, 1, func(*line) {}},
			maneuver{name + ": garbage", port, 4, func(l *line) { l.send(garbage) }})
		if port != gossipPort {
			list = append(list,
				maneuver{name + ": handshake flood", port, 100, func(l *line) { l.send(hello); l.Read(make([]byte, 1)) }},
				maneuver{name + ": half handshakes", port, 100, func(l *line) { l.send(hello[:len(hello)/2]); l.drain() }})
		}
	}

	// An encrypted message of gossip has the type 10, its length, and the version 1.
	state := append(binary.BigEndian.AppendUint32([]byte{10}, 20<<20), bytes.Repeat([]byte{1}, 20<<20-1)...)

	check := headers("POST", health.Health_Check_FullMethodName, "")
	watch := headers("POST", health.Health_Watch_FullMethodName, "")
	empty := encode(&health.HealthCheckRequest{})
	large := encode(&health.HealthCheckRequest{Service: strings.Repeat("x", 7<<20)})
	script := headers("GET", "/console/console.css", "")
	send := headers("POST", api.Messages_Send_FullMethodName, "wrong")

	var many []string
	var lines strings.Builder
	for i := range 5000 {
		many = append(many, fmt.Sprint("h", i), "")
		fmt.Fprintf(&lines, "h%d: x\r\n", i)
	}

	return append(list,
		maneuver{"gossip: large states", gossipPort, 20, func(l *line) { l.send(state); l.drain() }},
		maneuver{"gossip: packet flood", gossipPackets, 1, func(l *line) {
			// UDP never blocks, and the other attacks need the processor too
			for wait.Sleep(l.ctx, time.Millisecond) && !l.broken {
				for range 50 {
					l.send(state[5:200])
					l.count(1)
				}
			}
		}},
		maneuver{"API: large health checks", apiPort, 4, calls(16, maxWindow, watch, large, true)},
		maneuver{"API: unread health checks", apiPort, 4, calls(endless, 0, check, empty, true)},
		maneuver{"API: health checks, socket unread", apiPort, 4, deaf(endless, check, empty)},
		maneuver{"API: wrong token, large requests", apiPort, 4, calls(endless, maxWindow, send, large, true)},
		maneuver{"API: rapid reset", apiPort, 4, rapidReset(check, empty)},
		maneuver{"API: frame flood", apiPort, 4, frameFlood(check, empty)},
		maneuver{
			"API: huge headers", apiPort, 4, calls(endless, maxWindow, headers("POST", "/x/y", "", many[:800]...), empty, true),
		},
		maneuver{"HTTP: unread console files", httpPort, 20, calls(250, 0, script, nil, true)},
		maneuver{
			"HTTP: console files, socket unread", httpPort, 10,
			pipelined([]byte("GET /console/console.css HTTP/1.1\r\nHost: localhost\r\n\r\n"), false),
		},
		maneuver{"HTTP: rapid reset", httpPort, 4, rapidReset(script, nil)},
		maneuver{"HTTP: frame flood", httpPort, 4, frameFlood(script, nil)},
		maneuver{"HTTP: huge headers", httpPort, 4, calls(endless, 0, headers("GET", "/", "", many[:3000]...), nil, true)},
		maneuver{"HTTP: slow huge headers", httpPort, 100, slowly([]byte("GET / HTTP/1.1\r\n" + lines.String()))},
		maneuver{"HTTP: held-back positions", httpPort, 300, heldBack(forgedResume(""))},
		maneuver{"HTTP: slow bodies", httpPort, 100, slowly(post("/v1/session", "wrong", 1000, nil))})
}

// post returns an HTTP/1 request whose body may be shorter than it claims.
func post(path, token string, length int, body []byte) []byte {
	const head = "POST %s HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %s\r\nContent-Length: %d\r\n\r\n"
	return append(fmt.Appendf(nil, head, path, token, length), body...)
}

// get returns an HTTP/1 request with further lines in its head. The token can be "".
func get(target, token string, lines ...string) []byte {
	lines = append(lines, "Host: localhost")
	if token != "" {
		lines = append(lines, "Authorization: Bearer "+token)
	}
	return fmt.Appendf(nil, "GET %s HTTP/1.1\r\n%s\r\n\r\n", target, strings.Join(lines, "\r\n"))
}
