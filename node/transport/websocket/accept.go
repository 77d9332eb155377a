// Package websocket is the server's side of a WebSocket connection (RFC 6455) that carries a stream of bytes, as MQTT
// needs it. The result is an ordinary net.Conn with working deadlines. It has no goroutine, and never buffers a whole
// frame, so a caller can't make it hold memory.
package websocket

import (
	"bufio"
	"crypto/sha1"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"strings"
)

const (
	// maxRequestBytes leaves room for the cookies that a browser sends.
	maxRequestBytes = 16 << 10
	// bufferBytes must hold a control frame. Larger reads bypass the buffer.
	bufferBytes = 512
	// keySuffix is a constant of the protocol (section 1.3).
	keySuffix = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
)

// Accept reads a request for a WebSocket with the given subprotocol, at any path. It refuses the request if check
// returns an error. A refused caller gets the reason. Accept neither sets a deadline nor closes conn.
func Accept(conn net.Conn, protocol string, check func(*http.Request) error) (net.Conn, error) {
	limited := &io.LimitedReader{R: conn, N: maxRequestBytes}
	in := bufio.NewReaderSize(limited, bufferBytes)
	r, err := http.ReadRequest(in)
	if err != nil {
		return nil, refuse(conn, http.StatusBadRequest, errors.New("the HTTP request is invalid or too large"))
	}
	limited.N = math.MaxInt64 // the frames use the same reader, and have no limit

	key := r.Header.Get("Sec-WebSocket-Key")
	switch {
	case r.Method != http.MethodGet || r.ContentLength != 0 || key == "" || !lists(r, "Upgrade", "websocket") ||
		!lists(r, "Connection", "upgrade") || !lists(r, "Sec-WebSocket-Version", "13"):
		return nil, refuse(conn, http.StatusBadRequest,
			fmt.Errorf("this port serves only %s, also over WebSocket: the HTTP API has another port", protocol))
	case !lists(r, "Sec-WebSocket-Protocol", protocol):
		return nil, refuse(conn, http.StatusBadRequest, fmt.Errorf("ask for the WebSocket subprotocol %q", protocol))
	}
	if err := check(r); err != nil {
		return nil, refuse(conn, http.StatusForbidden, err)
	}

	sum := sha1.Sum([]byte(key + keySuffix))
	_, err = fmt.Fprintf(conn, "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"+
		"Sec-WebSocket-Accept: %s\r\nSec-WebSocket-Protocol: %s\r\n\r\n", base64.StdEncoding.EncodeToString(sum[:]), protocol)
	if err != nil {
		return nil, err
	}
	return &stream{Conn: conn, in: in}, nil
}

// lists reports whether a header has a value in its comma-separated list.
func lists(r *http.Request, header, want string) bool {
	for _, line := range r.Header.Values(header) {
		for value := range strings.SplitSeq(line, ",") {
			if strings.EqualFold(strings.TrimSpace(value), want) {
				return true
			}
		}
	}
	return false
}

// refuse sends an error to the caller, and returns it.
func refuse(conn net.Conn, status int, why error) error {
	body := why.Error() + "\n"
	fmt.Fprintf(conn, "HTTP/1.1 %d %s\r\nConnection: close\r\nSec-WebSocket-Version: 13\r\nContent-Type: text/plain\r\n"+
		"X-Content-Type-Options: nosniff\r\nContent-Length: %d\r\n\r\n%s", status, http.StatusText(status), len(body), body)
	return why
}
