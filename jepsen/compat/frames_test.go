package compat

import (
	byteorder "encoding/binary" // binary is a flag of this package
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/rogpeppe/go-internal/testscript"
)

// This file is a client of version 0.1 for HTTP responses in frames. It follows docs/reference/http.md, and uses none
// of the product's code. Don't adapt it to a change of the node, because the clients that users run won't adapt.

// frames is the command "frames NAME RESPONSE POSITION". It decodes the file RESPONSE, and the response that the
// version gave, and wants the same messages and events. The bytes may differ, because a node is free to choose the IDs
// of topics, where a batch ends, and most fields of a position.
//
// It writes the position after the first message to the file POSITION, so that the script can resume there.
func (s *session) frames(ts *testscript.TestScript, _ bool, args []string) {
	path, response := filepath.Join(s.kept, "answers", args[0]+".frames"), ts.ReadFile(args[1])
	if s.recording {
		ts.Check(os.WriteFile(path, []byte(response), 0o644))
	}

	want, err := decodeFrames([]byte(ts.ReadFile(path)))
	ts.Check(err)
	got, err := decodeFrames([]byte(response))
	ts.Check(err)
	if d := difference(args[0], want.events, got.events); d != "" {
		ts.Fatalf("the response has changed: %s", d)
	}
	ts.Check(os.WriteFile(ts.MkAbs(args[2]), []byte(got.firstPosition), 0o644))
}

// framesClient has what a client learns from one response.
type framesClient struct {
	names         map[uint32]string // of topics, by ID
	events        []any             // messages and other events, in the form that difference compares
	firstPosition string            // after the first message
}

func decodeFrames(response []byte) (*framesClient, error) {
	const headBytes, maxBodyBytes, eventKind, batchKind = 16, 32 << 20, 1, 2
	c := &framesClient{names: map[uint32]string{}}

	for in := (&input{rest: response}); len(in.rest) > 0; {
		head := &input{rest: in.next(headBytes)}
		wantHeadSum := crc32.ChecksumIEEE(head.rest[:12])
		length, kind, bodySum, headSum := head.number(), head.number(), head.number(), head.number()
		if headSum != wantHeadSum || length > maxBodyBytes {
			return nil, errors.New("the head of a frame is invalid")
		}

		var err error
		switch body := in.next(length); {
		case in.short || crc32.ChecksumIEEE(body) != bodySum:
			err = errors.New("the body of a frame is incomplete, or has a wrong checksum")
		case kind == eventKind:
			err = c.addEvent(body)
		case kind == batchKind:
			err = c.addBatch(&input{rest: body})
		default:
			err = fmt.Errorf("a frame has the unknown kind %d", kind)
		}
		if err != nil {
			return nil, err
		}
	}

	if c.firstPosition == "" {
		return nil, errors.New("the response has no batch")
	}
	return c, nil
}

// comparedEvents are the events that depend only on the stored data. The others also depend on how the node
// divides the read into steps, and a client ignores those that it doesn't know.
var comparedEvents = []any{"opened", "deleted", "end", "error"}

// changingFields differ after a restore or an election, or with each new message.
var changingFields = []string{"position", "cluster_id", "epoch", "tip_seq", "until_seq", "node_id", "jumps"}

func (c *framesClient) addEvent(body []byte) error {
	values := parseOutput(string(body))
	if len(values) != 1 {
		return fmt.Errorf("a frame has %d events", len(values))
	}
	event, ok := values[0].(map[string]any)
	if !ok {
		return fmt.Errorf("an event is no JSON object: %s", body)
	}

	if event["event"] == "end" {
		delete(event, "seq") // the end of the whole stream
	}
	if slices.Contains(comparedEvents, event["event"]) {
		c.events = append(c.events, shorten(event, changingFields))
	}
	return nil
}

func (c *framesClient) addBatch(in *input) error {
	const dropNames = 1 // the only other flag is for diffs
	flags, count, positionBytes, topics, nameBytes := in.number(), in.number(), in.number(), in.number(), in.number()
	position := string(in.next(positionBytes))
	ids := &input{rest: in.next(4 * topics)}
	names := strings.Split(string(in.next(nameBytes)), "\n")
	if flags&^dropNames != 0 || count == 0 || len(names) != int(topics)+1 {
		return fmt.Errorf("a batch has the flags %b, %d messages, %d IDs and the names %q", flags, count, topics, names)
	}

	if flags == dropNames {
		clear(c.names)
	}
	for _, name := range names[:topics] {
		c.names[ids.number()] = name
	}

	var seq uint64
	for range count {
		seq = c.addRecord(in)
		if c.firstPosition == "" {
			c.firstPosition = positionAfter(position, seq)
		}
	}

	switch {
	case in.short || len(in.rest) > 0:
		return fmt.Errorf("a batch doesn't end after its %d records", count)
	case !positionForm.MatchString(position) || positionAfter(position, seq) != position:
		return fmt.Errorf("the position %q has the wrong form, seq or checksum for a batch that ends at %d", position, seq)
	}
	return nil
}

// addRecord adds the next message of a batch, and returns its seq.
func (c *framesClient) addRecord(in *input) uint64 {
	const headBytes, align = 40, 8
	size, topic := in.number(), in.number()
	seq, prev, time := in.longNumber(), in.longNumber(), in.longNumber()
	in.next(8) // two checksums, which a client needn't check
	body := in.next(size - headBytes)
	in.next(-size % align) // the padding

	c.events = append(c.events, map[string]any{
		"topic": c.names[topic],
		"seq":   seq,
		"prev":  prev,
		"time":  time,
		"body":  string(body), // the encoded headers, and the payload
	})
	return seq
}

var (
	positionForm = regexp.MustCompile(`^chorale1:[!-~]*&seq=\d+(&[!-~]*)?&sum=[0-9a-f]{8}$`)
	seqField     = regexp.MustCompile(`&seq=\d+`)
)

// positionAfter turns the position of a batch into that of one of its messages.
func positionAfter(position string, seq uint64) string {
	text, _, _ := strings.Cut(position, "&sum=")
	text = seqField.ReplaceAllString(text, fmt.Sprint("&seq=", seq))
	return fmt.Sprintf("%s&sum=%08x", text, crc32.Checksum([]byte(text), crc32.MakeTable(crc32.Castagnoli)))
}

// input is bytes that are read from the start. Beyond their end, it returns zeros and sets short.
type input struct {
	rest  []byte
	short bool
}

func (in *input) next(n uint32) []byte {
	if int(n) > len(in.rest) {
		in.rest, in.short = nil, true
		return make([]byte, min(n, 16)) // enough for a number or the head of a frame
	}
	b := in.rest[:n]
	in.rest = in.rest[n:]
	return b
}

func (in *input) number() uint32 { return byteorder.LittleEndian.Uint32(in.next(4)) }

func (in *input) longNumber() uint64 { return byteorder.LittleEndian.Uint64(in.next(8)) }
