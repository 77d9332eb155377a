package web

import (
	"bytes"
	"encoding/binary"
	"strings"
	"testing"

	"chorale/internal/message"
)

const asBinary = "Content-Type: " + messagesType

// binaryBody encodes messages as a client does.
func binaryBody(messages ...binaryMessage) string {
	le := binary.LittleEndian
	text := func(b []byte, s string) []byte { return append(le.AppendUint32(b, uint32(len(s))), s...) }

	b := []byte(messagesMagic)
	for _, m := range messages {
		body := message.NewRecord(m.Draft, 0, 0, 0, 0).Body()
		b = le.AppendUint32(le.AppendUint32(le.AppendUint32(b, m.flags), uint32(len(m.Topic))), uint32(len(body)))
		b = append(append(b, m.Topic...), body...)
		if m.flags&hasExpect != 0 {
			b = le.AppendUint64(b, *m.Expected)
		}
		if m.flags&hasUnchanged != 0 {
			b = le.AppendUint32(le.AppendUint64(b, m.Unchanged.Since), uint32(len(m.Unchanged.Filters)))
			for _, f := range m.Unchanged.Filters {
				b = text(b, f)
			}
		}
		if m.flags&hasInput != 0 {
			b = text(le.AppendUint64(b, m.inputSeq), m.inputTopic)
		}
		if m.flags&hasFailure != 0 {
			b = text(b, m.failure)
		}
	}
	return string(b)
}

// flagged returns a message that has a value for each optional field. The flags say which of them are encoded.
func flagged(flags uint32, topic string) binaryMessage {
	return binaryMessage{flags: flags, inputSeq: 1, inputTopic: "in", failure: "why", Entry: message.Entry{
		Topic: topic, Draft: message.Draft{Payload: []byte("hi")},
		Expected: new(uint64(7)), Unchanged: &message.Unchanged{Filters: []string{"z", "a/**"}},
	}}
}

func TestBinaryPublish(t *testing.T) {
	s := newSite(t, newNode(t), false)
	const post = "POST /v1/messages "

	// These bytes don't depend on the encoder above.
	s.want(post+"\x89CHM\x02\x00\x00\x00\x03\x00\x00\x00\x07\x00\x00\x00a/b\x04\x01k\x01vhi"+strings.Repeat("\x00", 8),
		`201...{"outcomes":[{"count":1,"seq":1}]}`, asBinary)
	s.want("GET /v1/messages/a/b", `200..."headers":[{"key":"k","value":"v"}],"payload":"hi"`)

	mixed := post + binaryBody(
		flagged(0, "b"), flagged(0, "b"), flagged(continuesAtomicBatch, "c"),
		flagged(0, "d"), flagged(continuesAtomicBatch|hasExpect, "a/b"),
		flagged(hasUnchanged, "d"),
		flagged(0, "e"),
	)
	refused := `{"count":1,"code":"CONDITION_FAILED"...\"a/b\" is 1, not 7..."index":1,"last_seq":1},` +
		`{"count":1,"code":"CHANGED"..."index":0,"last_seq":1},`
	numbered := []string{asBinary, producerHeader + ": p", numberHeader + ": 1"}
	s.want(mixed, `207...Next-Number:[6]...[{"count":2,"seq":2},`+refused+`{"count":1,"seq":5}]`, numbered...)
	s.want(mixed, `207..."seq":2,"duplicate":true},...`+refused+`{"count":1,"seq":5,"duplicate":true}]`, numbered...)
	s.want(post+binaryBody(flagged(0, "b")), `200..."duplicate":true`, numbered...)
	s.want(post+binaryBody(flagged(0, "other")), "409...NUMBER_REUSED", numbered...)
	s.want("GET /v1/messages/d", "404")
}

func TestBinaryRefusals(t *testing.T) {
	s := newSite(t, newNode(t), false)
	good := flagged(0, "a")
	noFilter, emptyKey, manyFilters := flagged(hasUnchanged, "a"), good, flagged(hasUnchanged, "a")
	noFilter.Unchanged.Filters = nil
	emptyKey.Draft.Headers = []message.Header{{}}
	manyFilters.Unchanged.Filters = make([]string, message.MaxBatchFilters+1)

	for body, want := range map[string]string{
		"":                          "0 messages",
		messagesMagic:               "0 messages",
		`{"topic":"a"}`:             "lacks the 4 bytes",
		binaryBody(good) + "x":      "message 1: the body ends inside it",
		binaryBody(good, noFilter):  "message 1: condition",
		binaryBody(good, emptyKey):  "message 1...bad header key",
		binaryBody(manyFilters):     "more than 1024 filters",
		binaryBody(flagged(0, "")):  "message 0",
		binaryBody(flagged(32, "")): "unknown flags 0x20",

		binaryBody(good, flagged(0, "_a")):             "message 1...reserved",
		binaryBody(good, flagged(0, "a\xff")):          "message 1...isn't UTF-8",
		binaryBody(flagged(continuesAtomicBatch, "a")): "first message",
		binaryBody(flagged(hasInput, "a")):             "only be set in the commit",
	} {
		s.want("POST /v1/messages "+body, "400..."+want, asBinary)
	}
	s.want("POST /v1/messages?atomic=true "+binaryBody(good), "400...flag 1", asBinary)
	s.want("GET /v1/messages/a", "404")
}

// FuzzBinaryBody checks that each body that the decoder accepts is the only encoding of its messages.
func FuzzBinaryBody(f *testing.F) {
	full := flagged(knownFlags, "a/b")
	full.Draft.Headers = []message.Header{{Key: "k", Value: bytes.Repeat([]byte("v"), 130)}, {Key: "\xff"}}
	seed := []byte(binaryBody(flagged(0, "a/b"), full, flagged(hasInput, "c")))
	for i := range seed {
		f.Add(seed[:i+1])
		damaged := bytes.Clone(seed)
		damaged[i] ^= 0x82
		f.Add(damaged)
	}

	f.Fuzz(func(t *testing.T, body []byte) {
		var messages []binaryMessage
		err := decodeBinary(body, nil, func(m *binaryMessage) error {
			messages = append(messages, *m)
			return nil
		})
		if again := binaryBody(messages...); err == nil && again != string(body) {
			t.Errorf("decoded %q, but its messages are encoded as %q", body, again)
		} else if err != nil && bytes.Equal(body, seed) {
			t.Errorf("the seed is refused: %v", err)
		}
	})
}
