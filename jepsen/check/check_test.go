package check

import (
	"fmt"
	"slices"
	"testing"

	"chorale/jepsen/history"
)

func ptr(v uint64) *uint64 { return &v }

func draft(topic, body string) history.Draft { return history.Draft{Topic: topic, Body: []byte(body)} }

// good returns a history without anomalies:
//
//	seq 1 a/x  atomic batch 0 (producer 1, number 1)
//	seq 2 a/y  atomic batch 1 (number 2), two messages
//	seq 3 a/x
//	seq 4 b    atomic batch 2 (plain client 2)
//	           atomic batch 3 (number 3) refused: b was expected at 0
//	           atomic batch 4 (plain client 2) unknown, not stored
//	seq 5 b    atomic batch 5 (number 4), expected at 4
func good() (*history.History, []history.Message) {
	h := &history.History{
		AtomicBatches: []history.AtomicBatch{
			{Client: 1, Number: 1, Messages: []history.Draft{draft("a/x", "u0")}},
			{Client: 1, Number: 2, Messages: []history.Draft{draft("a/y", "u1.0"), draft("a/x", "u1.1")}},
			{Client: 2, Messages: []history.Draft{draft("b", "u2")}},
			{Client: 1, Number: 3, Messages: []history.Draft{{Topic: "b", Body: []byte("u3"), Expected: ptr(0)}}},
			{Client: 2, Messages: []history.Draft{draft("b", "u4")}},
			{Client: 1, Number: 4, Messages: []history.Draft{{Topic: "b", Body: []byte("u5"), Expected: ptr(4)}}},
		},
		Attempts: []history.Attempt{
			{AtomicBatch: 0, Node: "n1", Invoke: 1, Return: 2, Result: history.Unknown},
			{AtomicBatch: 0, Node: "n2", Invoke: 3, Return: 4, Result: history.Duplicate, Seq: 1},
			{AtomicBatch: 1, Node: "n2", Invoke: 5, Return: 7, Result: history.Stored, Seq: 2},
			{AtomicBatch: 2, Node: "n3", Invoke: 8, Return: 9, Result: history.Stored, Seq: 4},
			{AtomicBatch: 3, Node: "n2", Invoke: 10, Return: 11, Result: history.Refused, Seq: 4},
			{AtomicBatch: 4, Node: "n3", Invoke: 12, Result: history.Unknown},
			{AtomicBatch: 5, Node: "n2", Invoke: 13, Return: 14, Result: history.Stored, Seq: 5},
		},
	}
	stream := []history.Message{
		{Seq: 1, Time: 10, Topic: "a/x", Body: []byte("u0")},
		{Seq: 2, Time: 10, Topic: "a/y", Body: []byte("u1.0")},
		{Seq: 3, Prev: 1, Time: 10, Topic: "a/x", Body: []byte("u1.1")},
		{Seq: 4, Time: 12, Topic: "b", Body: []byte("u2")},
		{Seq: 5, Prev: 4, Time: 13, Topic: "b", Body: []byte("u5")},
	}
	h.Reads = []history.Read{
		{Reader: 1, Node: "n1", Filters: []string{"a/**"}, After: 0, To: 2, Messages: slices.Clone(stream[:2])},
		{Reader: 1, Node: "n2", Filters: []string{"a/**"}, After: 2, To: 4, Messages: slices.Clone(stream[2:3])},
		{Reader: 2, Node: "n3", Filters: []string{"b"}, FromTime: 12, After: 3, To: 5, Messages: slices.Clone(stream[3:])},
	}
	return h, stream
}

func names(fs []Finding) []string {
	var out []string
	for _, f := range fs {
		if !slices.Contains(out, f.Check) {
			out = append(out, f.Check)
		}
	}
	slices.Sort(out)
	return out
}

func TestGoodHistory(t *testing.T) {
	if found := All(good()); len(found) > 0 {
		t.Fatal(found)
	}
}

// TestDeletedMessages leaves out a deleted message. The reader must be told so exactly once, unless it stops before a
// later message of the topic.
func TestDeletedMessages(t *testing.T) {
	gap := history.Expired{Topic: "a/x", Last: 1}
	for _, c := range []struct {
		what   string
		change func(h *history.History)
		fine   bool
	}{
		{"told at once", func(h *history.History) { h.Reads[0].Expired = []history.Expired{gap} }, true},
		{"told by the next session", func(h *history.History) { h.Reads[1].Expired = []history.Expired{gap} }, true},
		{"told twice", func(h *history.History) {
			h.Reads[0].Expired, h.Reads[1].Expired = []history.Expired{gap}, []history.Expired{gap}
		}, false},
		{"told only after the end", func(h *history.History) {
			h.Reads[0].Ended, h.Reads[1].Expired = true, []history.Expired{gap}
		}, false},
		{"not told", func(*history.History) {}, false},
		{"stopped before", func(h *history.History) { h.Reads = h.Reads[:1] }, true},
		{"not told at the end", func(h *history.History) { h.Reads = h.Reads[:1]; h.Reads[0].Ended = true }, false},
	} {
		h, stream := good()
		h.Reads[0].Messages = h.Reads[0].Messages[1:]
		c.change(h)
		stream[0].Expired = 1
		if found := All(h, stream); (len(found) == 0) != c.fine {
			t.Errorf("%s: %v", c.what, found)
		}
	}
}

// TestLateStart lets a reader from a time start after the only message of runs/7, without a gap.
func TestLateStart(t *testing.T) {
	expired := history.Fate{Expired: 2}
	for _, c := range []struct {
		what, filter string
		from         int64
		fate         history.Fate
		fine         bool
	}{
		{"the named topic has expired", "runs/7", 10, expired, true},
		{"the named topic exists", "runs/7", 10, history.Fate{}, false},
		{"a topic of the subtree has expired", "runs/**", 10, expired, false},
		{"a topic of the pattern has expired", "*/7", 10, expired, false},
		{"the expired message is older than the start", "runs/**", 11, expired, true},
	} {
		stream := []history.Message{{Seq: 1, Time: 10, Topic: "runs/7", Fate: c.fate}, {Seq: 2, Time: 12, Topic: "other"}}
		read := history.Read{Filters: []string{c.filter}, FromTime: c.from, After: 2, To: 2}

		if found := Reads([]history.Read{read}, stream); (len(found) == 0) != c.fine {
			t.Errorf("%s: got the findings %v", c.what, found)
		}
	}
}

// TestLateStartAfterRemovedMessage has the usual form of a silent gap: the reader starts right after what has expired.
func TestLateStartAfterRemovedMessage(t *testing.T) {
	expired := history.Fate{Expired: 2}
	for _, c := range []struct {
		what, filter     string
		from             int64
		fate             history.Fate
		unreliableClocks bool
		fine             bool
	}{
		{"a topic of the subtree has expired", "runs/**", 10, expired, false, false},
		{"the named topic has expired", "runs/7", 10, expired, false, true},
		{"the topic was deleted", "runs/**", 10, history.Fate{Deleted: 2}, false, true},
		{"the message is older than the start", "runs/**", 11, expired, false, true},
		{"a wrong clock may have stamped it", "runs/**", 10, expired, true, true},
		{"a wrong clock excuses no message that exists", "runs/**", 10, history.Fate{}, true, false},
	} {
		stream := []history.Message{{Seq: 1, Time: 10, Topic: "runs/7", Fate: c.fate}, {Seq: 2, Time: 12, Topic: "other"}}
		read := history.Read{
			Filters: []string{c.filter}, FromTime: c.from, After: 1, To: 2, UnreliableClocks: c.unreliableClocks,
		}

		if found := Reads([]history.Read{read}, stream); (len(found) == 0) != c.fine {
			t.Errorf("%s: got the findings %v", c.what, found)
		}
	}
}

// TestAnomalies adds one anomaly to a good history. Exactly the listed checks must report it.
func TestAnomalies(t *testing.T) {
	for _, c := range []struct {
		what   string
		change func(h *history.History, s []history.Message) []history.Message
		want   []string
	}{
		{"the newest acknowledged message is missing", func(h *history.History, s []history.Message) []history.Message {
			h.Reads[2].To, h.Reads[2].Messages = 4, h.Reads[2].Messages[:1]
			return s[:4]
		}, []string{"lost"}},
		{"a message is in the stream twice", func(h *history.History, s []history.Message) []history.Message {
			return append(s, history.Message{Seq: 6, Prev: 5, Time: 13, Topic: "b", Body: []byte("u2")})
		}, []string{"duplicate"}},
		{"a message that was never published", func(h *history.History, s []history.Message) []history.Message {
			return append(s, history.Message{Seq: 6, Time: 13, Topic: "c", Body: []byte("foreign")})
		}, []string{"unexpected"}},
		{"a message with another topic", func(h *history.History, s []history.Message) []history.Message {
			h.AtomicBatches[2].Messages[0].Topic = "c"
			return s
		}, []string{"lost", "unexpected"}},
		{"an ack with another seq", func(h *history.History, s []history.Message) []history.Message {
			h.Attempts[3].Seq = 3
			return s
		}, []string{"misplaced"}},
		{"a refused atomic batch is stored", func(h *history.History, s []history.Message) []history.Message {
			h.Attempts[3] = history.Attempt{AtomicBatch: 2, Node: "n3", Invoke: 8, Return: 9, Result: history.Refused, Seq: 0}
			h.AtomicBatches[2].Messages[0].Expected = ptr(1)
			return s
		}, []string{"resurrected", "wrong-condition"}},
		{"a failed atomic batch is stored", func(h *history.History, s []history.Message) []history.Message {
			h.Attempts[3].Result = history.Failed
			return s
		}, []string{"resurrected"}},
		{"half an atomic batch is stored", func(h *history.History, s []history.Message) []history.Message {
			s[2].Body = []byte("u4")
			h.AtomicBatches[4].Messages[0].Topic = "a/x"
			h.Reads[1].Messages[0].Body = []byte("u4")
			h.Attempts[5].Invoke = 3
			return s
		}, []string{"torn-atomic-batch"}},
		{"two atomic batches of a producer are swapped", func(h *history.History, s []history.Message) []history.Message {
			h.AtomicBatches[0].Number, h.AtomicBatches[1].Number = 2, 1
			h.AtomicBatches[0], h.AtomicBatches[1] = h.AtomicBatches[1], h.AtomicBatches[0]
			for i := range h.Attempts[:3] {
				h.Attempts[i].AtomicBatch = 1 - h.Attempts[i].AtomicBatch
			}
			return s
		}, []string{"nonmonotonic-producer"}},
		{"a producer's number is missing", func(h *history.History, s []history.Message) []history.Message {
			h.AtomicBatches[4].Client, h.AtomicBatches[4].Number = 1, 4
			h.AtomicBatches[5].Number = 5
			return s
		}, []string{"nonmonotonic-producer"}},
		{"a retry is answered differently", func(h *history.History, s []history.Message) []history.Message {
			h.Attempts = append(h.Attempts, history.Attempt{
				AtomicBatch: 3, Node: "n1", Invoke: 20, Return: 21, Result: history.Refused, Seq: 5,
			})
			return s
		}, []string{"changed-answer", "wrong-condition"}},
		{"a retry is stored again", func(h *history.History, s []history.Message) []history.Message {
			h.Attempts[0].Result, h.Attempts[0].Seq = history.Stored, 1
			h.Attempts[1].Result = history.Stored
			return s
		}, []string{"changed-answer"}},
		{"stored although the condition was false", func(h *history.History, s []history.Message) []history.Message {
			h.AtomicBatches[5].Messages[0].Expected = ptr(1)
			return s
		}, []string{"wrong-condition"}},
		{"refused although the condition was true", func(h *history.History, s []history.Message) []history.Message {
			h.AtomicBatches[3].Messages[0].Expected = ptr(4)
			return s
		}, []string{"wrong-condition"}},
		{"refused with a later state of the topic", func(h *history.History, s []history.Message) []history.Message {
			h.Attempts[4].Seq = 5
			return s
		}, []string{"wrong-condition"}},
		{"refused with an earlier state of the topic", func(h *history.History, s []history.Message) []history.Message {
			h.Attempts[4].Seq, h.AtomicBatches[3].Messages[0].Expected = 0, ptr(9)
			return s
		}, []string{"wrong-condition"}},
		{
			"stored before a message that was acknowledged earlier",
			func(h *history.History, s []history.Message) []history.Message {
				h.Attempts[3].Invoke, h.Attempts[3].Return = 15, 16
				return s
			}, []string{"back-in-time", "wrong-condition"},
		},
		{"a seq is missing", func(h *history.History, s []history.Message) []history.Message {
			s[4].Seq, h.Reads[2].Messages[1].Seq, h.Reads[2].To, h.Attempts[6].Seq = 6, 6, 6, 6
			return s
		}, []string{"broken-chain"}},
		{"a prev is wrong", func(h *history.History, s []history.Message) []history.Message {
			s[2].Prev, h.Reads[1].Messages[0].Prev = 0, 0
			return s
		}, []string{"broken-chain"}},
		{"time falls", func(h *history.History, s []history.Message) []history.Message {
			s[1].Time, h.Reads[0].Messages[1].Time = 9, 9
			return s
		}, []string{"broken-chain"}},
		{"a reader misses a message", func(h *history.History, s []history.Message) []history.Message {
			h.Reads[0].Messages = h.Reads[0].Messages[:1]
			return s
		}, []string{"wrong-read"}},
		{"a reader misses another message than it is told", func(h *history.History, s []history.Message) []history.Message {
			h.Reads[0].Expired = []history.Expired{{Topic: "a/y", Last: 1}}
			h.Reads[0].Messages = h.Reads[0].Messages[:1]
			return s
		}, []string{"false-gap", "wrong-read"}},
		{"a reader gets a message twice", func(h *history.History, s []history.Message) []history.Message {
			h.Reads[1].Messages = append(h.Reads[1].Messages, s[2])
			return s
		}, []string{"wrong-read"}},
		{
			"a reader gets a message that its filters don't match",
			func(h *history.History, s []history.Message) []history.Message {
				h.Reads[1].Messages = append(h.Reads[1].Messages, s[3])
				return s
			}, []string{"wrong-read"},
		},
		{"a reader gets other bytes", func(h *history.History, s []history.Message) []history.Message {
			h.Reads[1].Messages[0].Body = []byte("?")
			return s
		}, []string{"wrong-read"}},
		{"a reader's session skips messages", func(h *history.History, s []history.Message) []history.Message {
			h.Reads[1].After, h.Reads[1].Messages = 3, nil
			return s
		}, []string{"wrong-read"}},
		{"a reader's position is after the end", func(h *history.History, s []history.Message) []history.Message {
			h.Reads[2].To = 9
			return s
		}, []string{"wrong-read"}},
		{"a read to the end misses an acknowledged message", func(h *history.History, s []history.Message) []history.Message {
			h.Reads[1].Ended, h.Reads[1].Acknowledged = true, 5
			return s
		}, []string{"stale-read"}},
		{
			"a read from now starts before an acknowledged message",
			func(h *history.History, s []history.Message) []history.Message {
				h.Reads[2].FromNow, h.Reads[2].Acknowledged = true, 4
				return s
			}, []string{"stale-read"},
		},
		{"a start by time skips messages", func(h *history.History, s []history.Message) []history.Message {
			h.Reads[2].After, h.Reads[2].Messages = 4, h.Reads[2].Messages[1:]
			return s
		}, []string{"wrong-read"}},
	} {
		t.Run(c.what, func(t *testing.T) {
			h, s := good()
			s = c.change(h, s)
			if got := names(All(h, s)); !slices.Equal(got, c.want) {
				t.Errorf("got %v, want %v\n%v", got, c.want, All(h, s))
			}
		})
	}
}

// TestLinearizable adds gets of topic b, which gets seq 4 between the times 8 and 9, and seq 5 between 13 and 14.
func TestLinearizable(t *testing.T) {
	get := func(invoke, answer, seq uint64) history.Get {
		return history.Get{Topic: "b", Invoke: invoke, Return: answer, Seq: seq}
	}
	for _, c := range []struct {
		what       string
		gets       []history.Get
		unanswered bool // the publish of seq 5
		ok         bool
	}{
		{"no gets", nil, false, true},
		{"current values", []history.Get{get(1, 2, 0), get(10, 11, 4), get(15, 16, 5)}, false, true},
		{"concurrent gets", []history.Get{get(7, 20, 0), get(7, 20, 4), get(7, 20, 5)}, false, true},
		{"a stale value", []history.Get{get(15, 16, 4)}, false, false},
		{"a future value", []history.Get{get(10, 11, 5)}, false, false},
		{"a publish without an answer takes effect late", []history.Get{get(15, 16, 4), get(17, 18, 5)}, true, true},
		{"the value goes back", []history.Get{get(15, 16, 5), get(17, 18, 4)}, true, false},
	} {
		h, stream := good()
		h.Gets = c.gets
		if c.unanswered {
			h.Attempts[6] = history.Attempt{AtomicBatch: 5, Invoke: 13, Result: history.Unknown}
		}
		p, _ := Place(h, stream)
		if found, checked, _ := Linearizable(p, 0); len(found) == 0 != c.ok || checked != 3+len(c.gets) {
			t.Errorf("%s: got %v after %d operations", c.what, found, checked)
		}
	}
}

func TestSame(t *testing.T) {
	_, a := good()
	_, b := good()
	if f := Same("n1", a, "n2", b); len(f) > 0 {
		t.Error(f)
	}
	b[3].Time++
	if f := Same("n1", a, "n2", b); len(f) != 1 {
		t.Errorf("one difference: got %v", f)
	}
	if f := Same("n1", a, "n2", b[:3]); len(f) != 1 {
		t.Errorf("shorter stream: got %v, want one finding", f)
	}
}

func TestFindingsAreBounded(t *testing.T) {
	f := findings{name: "x"}
	for i := range 100 {
		f.add("%d", i)
	}
	if len(f.list) != maxFindings || fmt.Sprint(f.list[0]) != "x: 0" {
		t.Error(f.list)
	}
}
