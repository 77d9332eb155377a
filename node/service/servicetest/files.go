package servicetest

import (
	"fmt"
	"slices"
	"strings"

	"chorale/internal/message"
	"chorale/node/replica"
	"chorale/raftfsm"
	"chorale/segments"
)

// The numbers of messages that PublishToFile and PublishLongNames store.
const FileMessages, LongNames = 2000, 4500

// PublishToFile stores messages in one segment, which also has the few messages before them. They are too large for a
// direct read, and compress well, so a reader can get their blocks. Every hundredth has a trace header. Messages in the
// topic "filler" then push them out of the tip.
func (n *Node) PublishToFile(topic func(i int) string) {
	n.t.Helper()
	n.publishToFile(FileMessages, strings.Repeat("note ", 110), topic)
}

// PublishLongNames is like PublishToFile, but fills one window with topics below a/x whose names take over 4 MiB.
func (n *Node) PublishLongNames() {
	n.t.Helper()
	n.publishToFile(LongNames, "", func(i int) string { return fmt.Sprintf("a/x/%04d/%s", i, strings.Repeat("n", 1000)) })
}

func (n *Node) publishToFile(messages int, note string, topic func(i int) string) {
	n.t.Helper()
	parent := message.Header{Key: "traceparent", Value: []byte("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01")}

	var b message.Builder
	for i := range messages {
		d := message.Draft{Payload: fmt.Appendf(nil, `{"order":%d,"state":"created","currency":"EUR","note":%q}`, i, note)}
		if i%100 == 0 {
			d.Headers = []message.Header{parent}
		}
		b.Add(0, message.Entry{Topic: topic(i), Draft: d})
	}
	done := make(chan error, 1)
	batch := b.Encode(nil, message.ProducerID{})
	n.Submit(n.t.Context(), replica.Root, batch, func(_ []raftfsm.Outcome, err error) { done <- err })
	if err := <-done; err != nil {
		n.t.Fatal(err)
	}

	last := n.State().End()
	for n.Catalog().TipFirst() <= last {
		n.Publish(strings.Repeat("x", 100<<10), "filler")
	}
	n.Until("the messages are in a file", func() bool {
		return slices.ContainsFunc(n.Catalog().Files(), func(f segments.FileMeta) bool { return f.Last >= last })
	})
}

// TenTopics returns the topics a/x/0 to a/x/9 in turn.
func TenTopics(i int) string { return fmt.Sprint("a/x/", i%10) }
