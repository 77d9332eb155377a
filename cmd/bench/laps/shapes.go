package laps

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"chorale/compactor/layout"
)

// This file has the streams that never repeat: accounts, market and article. A hash of the seq chooses the topic and
// the payload, so a reader can compute any message again to check it.

// drawnLap is the length of a lap in a drawn stream. Such a stream never repeats, so its lap is only a sample.
const drawnLap = 1_000_000

// shape draws each message of a stream from its seq. So all topics are active all the time.
type shape interface {
	fmt.Stringer
	// topic returns an index in Stream.topics.
	topic(seq uint64) uint32
	appendPayload(dst []byte, seq uint64) []byte
}

// draw returns one of four random numbers of a message.
func draw(seq, which uint64) uint64 {
	x := ((seq-1)*4 + which + 1) * 0x9e3779b97f4a7c15
	x = (x ^ x>>32) * 0xd6e8feb86659fd93
	x = (x ^ x>>32) * 0xd6e8feb86659fd93
	return x ^ x>>32
}

// Keys describes a stream in which each account or symbol has three topics, with 1, 9 and 90 % of its messages.
type Keys struct {
	// Noun is "account" or "symbol".
	Noun string
	// Skewed says that the keys follow Zipf's law. Key 0 is the busiest one.
	Skewed bool

	root  string    // the first level of all names
	level string    // of the ID: second, middle or last
	kinds [3]string // in tree order, which is also from rare to frequent
	ids   []string  // by key
	ranks []uint32  // by key: the position of its ID in tree order
}

// Accounts returns a stream whose messages go to random accounts. level is the place of the ID in a name: second,
// middle or last.
func Accounts(n int, level string) *Stream {
	k := &Keys{Noun: "account", root: "bank", level: level, kinds: [3]string{"alert", "limit", "trade"}}
	for i := range n {
		k.ids = append(k.ids, strconv.Itoa(i))
	}
	return k.stream()
}

const symbols = 10_000

// market returns a stream in which a few symbols have most messages. A symbol's name says nothing about its volume.
func market(level string) *Stream {
	k := &Keys{Noun: "symbol", Skewed: true, root: "market", level: level, kinds: [3]string{"alert", "fill", "quote"}}
	for i := range symbols {
		var letters []byte
		for n := (i + 1) * 104_729; len(letters) < 4; n /= 26 { // the factor is a prime, so the names differ
			letters = append(letters, 'A'+byte(n%26))
		}
		k.ids = append(k.ids, string(letters))
	}
	return k.stream()
}

func (k *Keys) stream() *Stream {
	s := &Stream{shape: k, topics: make([]string, len(k.ids)*len(k.kinds))}
	sorted := slices.Sorted(slices.Values(k.ids))
	for key, id := range k.ids {
		rank, _ := slices.BinarySearch(sorted, id)
		k.ranks = append(k.ranks, uint32(rank))
		for kind, name := range k.kinds {
			s.topics[k.index(key, kind)] = k.name(id, name)
		}
	}
	return s
}

// Keys returns nil unless the stream has accounts or symbols.
func (s *Stream) Keys() *Keys {
	k, _ := s.shape.(*Keys)
	return k
}

func (k *Keys) String() string {
	return fmt.Sprintf("%d %ss in %s", len(k.ids), k.Noun, k.name("ID", "KIND"))
}

func (k *Keys) name(id, kind string) string {
	switch k.level {
	case "second":
		return k.root + "/" + id + "/" + kind
	case "last":
		return k.root + "/" + k.Noun + "s/" + kind + "/" + id
	}
	return k.root + "/" + k.Noun + "s/" + id + "/" + kind
}

// Levels returns the number of levels of a name up to its ID.
func (k *Keys) Levels() int { return slices.Index(strings.Split(k.name("ID", "KIND"), "/"), "ID") + 1 }

// index returns the position of a topic in tree order.
func (k *Keys) index(key, kind int) uint32 {
	if k.level == "last" {
		return uint32(kind*len(k.ids)) + k.ranks[key]
	}
	return k.ranks[key]*uint32(len(k.kinds)) + uint32(kind)
}

func (k *Keys) key(seq uint64) int {
	if !k.Skewed {
		return int(draw(seq, 0) % uint64(len(k.ids)))
	}
	fraction := float64(draw(seq, 0)>>32) / (1 << 32)
	return int(math.Exp(fraction*math.Log(float64(len(k.ids)+1)))) - 1
}

func (k *Keys) topic(seq uint64) uint32 {
	switch percent := draw(seq, 1) % 100; {
	case percent == 0:
		return k.index(k.key(seq), 0)
	case percent < 10:
		return k.index(k.key(seq), 1)
	}
	return k.index(k.key(seq), 2)
}

func (k *Keys) appendPayload(dst []byte, seq uint64) []byte {
	return appendTrade(dst, seq, k.Noun, k.key(seq))
}

// appendTrade appends about 90 bytes of JSON.
func appendTrade(b []byte, seq uint64, noun string, key int) []byte {
	b = strconv.AppendUint(append(b, `{"n":`...), seq-1, 10)
	b = append(append(b, `,"`...), noun...)
	b = strconv.AppendUint(append(b, `":`...), uint64(key), 10)
	b = strconv.AppendUint(append(b, `,"currency":"EUR","cents":`...), draw(seq, 2)%1_000_000, 10)
	b = strconv.AppendUint(append(b, `,"reference":"`...), draw(seq, 3), 16)
	return append(b, `"}`...)
}

// Spread returns up to n keys at equal distances.
func (k *Keys) Spread(n int) []int {
	keys := make([]int, min(n, len(k.ids)))
	for i := range keys {
		keys[i] = i * (len(k.ids) / len(keys))
	}
	return keys
}

// Ordinary returns a key that is neither the busiest one nor at an end of the tree.
func (k *Keys) Ordinary() int { return 777 % len(k.ids) }

// Part returns all topics of some keys, with a filter for each key.
func (k *Keys) Part(keys ...int) Part {
	anyKind := "**"
	if k.level == "last" {
		anyKind = "*"
	}

	var filters []string
	var topics []uint32
	for _, key := range keys {
		filters = append(filters, k.name(k.ids[key], anyKind))
		for kind := range k.kinds {
			topics = append(topics, k.index(key, kind))
		}
	}
	return scattered(filters, topics)
}

// Alerts returns the rare topic of each key.
func (k *Keys) Alerts() Part {
	topics := make([]uint32, len(k.ids))
	for key := range topics {
		topics[key] = k.index(key, 0)
	}
	return scattered([]string{k.name("*", k.kinds[0])}, topics)
}

// With these sizes, 10 million messages fill layout.ArticleTree.
const (
	articleKB           = 2_764_800
	articlePayloadBytes = 276
)

var articlePadding = strings.Repeat(" ", articlePayloadBytes)

// articleShape draws the topics of the example tree in the article about Aria, in proportion to their sizes.
type articleShape struct{}

func article() *Stream {
	s := &Stream{shape: articleShape{}}
	for _, t := range layout.ArticleTree {
		s.topics = append(s.topics, t.Topic)
	}
	return s
}

func (articleShape) String() string { return "the tree of the article" }

func (articleShape) topic(seq uint64) (i uint32) {
	for left := draw(seq, 0) % articleKB * 1000; left >= layout.ArticleTree[i].Bytes; i++ {
		left -= layout.ArticleTree[i].Bytes
	}
	return i
}

func (articleShape) appendPayload(dst []byte, seq uint64) []byte {
	b := appendTrade(dst, seq, "symbol", int(draw(seq, 1)%symbols))
	return append(b, articlePadding[len(b)-len(dst):]...)
}
