package message

import (
	"bytes"
	"encoding/binary"
	"iter"
	"slices"
	"strings"
)

// A dead letter is the copy of a message that a consumer group has given up on. A header names the group. Clients must
// not be able to forge dead letters, so a node renames that header in what they publish. This file calls that
// disowning.

const (
	// GroupHeader names the group of a dead letter. In a topic of dead letters, only a node writes it.
	GroupHeader = "chorale-group"
	// ClaimedGroupHeader is what becomes of a GroupHeader that a client sends to such a topic. Both keys have the same
	// length. A refusal would stop the imports that copy dead letters.
	ClaimedGroupHeader = "claimed-group"
)

// lettersLevel separates a dead-letter topic from the topic of an input: ROOT/_dead/TOPIC. So the name alone says that
// the messages go with a deletion of TOPIC. For filters and rights, it is an ordinary level.
const lettersLevel = "_dead"

// Letters returns the subtree that has the letters of a dead-letter topic.
func Letters(root string) string { return root + "/" + lettersLevel }

// HasLetters reports whether a topic, or each topic of a filter, lies in a result of Letters.
func HasLetters(name string) bool {
	return strings.HasSuffix(name, "/"+lettersLevel) || strings.Contains(name, "/"+lettersLevel+"/")
}

// InputsOf ranges over the topics whose dead letters a topic can have. There can be several, because a dead-letter
// topic can have the level _dead too: b/_dead/a/_dead/orders/7 gives a/_dead/orders/7, and then orders/7.
func InputsOf(name string) iter.Seq[string] {
	return func(yield func(string) bool) {
		for rest := name; ; {
			i := strings.Index(rest, "/"+lettersLevel+"/")
			if i < 0 {
				return
			}

			rest = rest[i+len("/"+lettersLevel):] // it keeps its slash, because the next level can be _dead too
			if !yield(rest[1:]) {
				return
			}
		}
	}
}

// IsLetter reports whether a stored message is the dead letter of a group.
func IsLetter(topic string, headers []Header) bool {
	return HasLetters(topic) && slices.ContainsFunc(headers, func(h Header) bool { return h.Key == GroupHeader })
}

// DisownLetter keeps a client's message from passing as a dead letter.
func (e *Entry) DisownLetter() {
	if !HasLetters(e.Topic) {
		return
	}

	e.Draft.Headers = slices.Clone(e.Draft.Headers)
	for i, h := range e.Draft.Headers {
		if h.Key == GroupHeader {
			e.Draft.Headers[i].Key = ClaimedGroupHeader
		}
	}
}

// DisownLetters is like Entry.DisownLetter for all messages of a batch, which it changes in place. It parses the batch
// only if that may name a topic of dead letters. The errors are those of ParseBatch.
func DisownLetters(batch []byte) error {
	if len(batch) < BatchHeadBytes {
		return nil
	}

	// The batch's head is followed by its table of topic names. The size of the table is at offset 36.
	table := batch[BatchHeadBytes:]
	table = table[:min(uint64(binary.LittleEndian.Uint32(batch[36:])), uint64(len(table)))]
	if !bytes.Contains(table, []byte(lettersLevel)) {
		return nil
	}

	v, err := ParseBatch(batch) // new checksums must not hide damage
	if err != nil {
		return err
	}

	// Rename in place. Then renew the checksums of each body (at offset 32 of its record) and of the batch.
	for r := range Records(v.Records) {
		if name := v.Topics[r.Topic()]; IsRegister(name) || !HasLetters(string(name)) {
			continue
		}
		for headers := r.Headers(); len(headers) > 0; {
			key, _, rest := nextHeader(headers)
			if string(key) == GroupHeader {
				copy(key, ClaimedGroupHeader)
			}
			headers = rest
		}
		binary.LittleEndian.PutUint32(r[32:], Sum(r.Body()))
	}

	binary.LittleEndian.PutUint32(batch[4:], Sum(batch[8:]))
	return nil
}
