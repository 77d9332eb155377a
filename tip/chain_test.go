package tip

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"chorale/internal/message"
	"chorale/internal/topic"
)

// TestCostOfAnAccount counts the links, index entries and records that a reader examines among interleaved accounts.
// The reader takes one message at a time, and seeks in between.
func TestCostOfAnAccount(t *testing.T) {
	const accounts, messages, busy = 2000, 60_000, 0
	for _, shape := range []struct{ name, filter string }{
		{"bank/%d/%d", "bank/%d/**"},
		{"bank/accounts/%d/%d", "bank/accounts/%d/**"},
		{"bank/accounts/eu/de/%d/%d", "bank/accounts/*/*/%d/*"},
		{"bank/%[2]d/%[1]d", "bank/*/%d"},
	} {
		table, tip := topic.NewTable(), New(4<<20)
		rnd := rand.New(rand.NewPCG(1, 2))
		var counts [accounts]int
		for seq := range uint64(messages) {
			account := rnd.IntN(accounts)
			if seq%10 == 0 {
				account = busy
			}
			counts[account]++
			id, _ := table.Intern(fmt.Appendf(nil, shape.name, account, rnd.IntN(3)))
			tip.Append(table.Partition(id), message.NewRecord(message.Draft{}, id, seq+1, 0, 1), false)
		}
		tip.Publish()
		table.Sort(t.Context())
		for _, selected := range [][]int{{777}, {1, 20, 300, 1999}, {busy}} {
			var filters []string
			want := 0
			for _, account := range selected {
				filters = append(filters, fmt.Sprintf(shape.filter, account))
				want += counts[account]
			}
			r, got := tip.NewReader(selection(t, table, filters...), 0), 0
			for r.scanned < messages {
				_, p, err := r.Read(nil, 1)
				if err != nil {
					t.Fatal(err)
				}
				got += p.Count
				r.Seek(p.Scanned)
			}
			limit := want
			if selected[0] == busy {
				limit = messages + messages/entriesPerLink
			}
			if got != want || r.examined > limit {
				t.Errorf("%v: %d messages for %d entries, want %d for at most %d", filters, got, r.examined, want, limit)
			}
		}
	}
}

// TestTooManyTopicsToFollow checks that a reader misses nothing if the search for its topics gives up.
func TestTooManyTopicsToFollow(t *testing.T) {
	const messages, selectedEvery = 20_000, 1000
	table, tip := topic.NewTable(), New(4<<20)
	for seq := range uint64(messages) {
		id, _ := table.Intern(fmt.Appendf(nil, "bank/accounts/eu/%d/%d", seq, seq%selectedEvery))
		tip.Append(table.Partition(id), message.NewRecord(message.Draft{}, id, seq+1, 0, 1), false)
	}
	tip.Publish()
	table.Sort(t.Context())

	r, got := tip.NewReader(selection(t, table, "bank/accounts/eu/*/7"), 0), 0
	for r.scanned < messages {
		_, p, err := r.Read(nil, 1<<20)
		if err != nil {
			t.Fatal(err)
		}
		got += p.Count
	}
	if want := messages / selectedEvery; got != want {
		t.Errorf("read %d messages, want %d", got, want)
	}
}

// TestEqualStarsShareTheirWork lets readers with the same "*" over IDs catch up one after the other, while new topics
// appear. Only the first few may examine messages of other topics, and none may open an index for each ID.
func TestEqualStarsShareTheirWork(t *testing.T) {
	const readers, mayScan, selectedEvery = 20, 5, 1000
	for _, root := range []string{"orders", "shop/orders"} {
		s := watched{New(16 << 20), topic.NewTable()}
		addOrders := func(n int) {
			for range n {
				id := s.topics.Len()
				name := fmt.Sprintf("%s/%d/%d", root, id, id%selectedEvery)
				s.publish(name, name)
			}
		}
		addOrders(20_000)
		s.topics.Sort(t.Context())

		for i := range readers {
			addOrders(selectedEvery)
			r := s.NewReader(selection(t, s.topics, root+"/*/7"), 0)
			got, want := readAll(t, r), int(s.Head())/selectedEvery
			if repeatsWork := i >= mayScan && r.examined > want; got != want || repeatsWork {
				t.Fatalf("%s: reader %d has examined %d entries for %d of %d messages", root, i, r.examined, got, want)
			}
			if bytes := r.sel.Bytes(); bytes > int64(s.topics.Len()) {
				t.Fatalf("%s: the selection of reader %d keeps %d bytes", root, i, bytes)
			}
		}
	}
}
