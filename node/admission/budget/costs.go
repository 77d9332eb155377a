package budget

import "time"

// Go can't measure memory or processor time per connection, so the budget charges these estimates. If the memory of all
// connections exceeds its limit, it closes some. Only unauthenticated connections pay for processor time: they aren't
// read until a shared throttle has granted what they owe.

// These are estimates of memory that the budget can't see.
const (
	silentConnBytes = 8 << 10  // a connection that has sent nothing yet
	connBytes       = 56 << 10 // a connection with TLS and HTTP/2
	callBytes       = 18 << 10 // a call with its goroutine
	fieldBytes      = 128      // one header of a request, without its text
	// includedBytes is the part of callBytes that is for small responses.
	includedBytes = 2 << 10
	// ListEntryBytes is for one entry of a list in a decoded message.
	ListEntryBytes = 128
	// While a connection has no call, its bytes go to a handshake or to headers. Parsing multiplies them by
	// preambleFactor. The servers limit their size, so they never take more than maxPreambleBytes.
	preambleFactor, maxPreambleBytes = 8, 1 << 20
)

// These are estimates of the processor time that an unauthenticated caller takes. Measuring it wouldn't do: on a busy
// machine, honest callers would pay for their waits.
const (
	handshakeCost = 400 * time.Microsecond
	// callCost is what it takes to begin, refuse and end a call.
	callCost = 200 * time.Microsecond
	// byteCost applies to each byte that is read. Tiny HTTP/2 frames are the most expensive kind.
	byteCost = 100 * time.Nanosecond
	// droppedCost applies to each byte of a response that the node has produced in vain.
	droppedCost = time.Nanosecond
	// A connection that pays also buys this much in advance. So a newcomer queues once, for its
	// handshake and its first call.
	advance = 600 * time.Microsecond
	// A connection pays a larger debt in several turns, so that others don't wait for all of it.
	maxPayment = 2 * time.Millisecond
)

// HeaderBytes estimates the memory of the headers of a request.
func HeaderBytes(headers map[string][]string) (n int64) {
	for key, values := range headers {
		for _, v := range values {
			n += int64(fieldBytes + len(key) + len(v))
		}
	}
	return n
}
