package membership

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"chorale/raftfsm/members"

	"github.com/cockroachdb/datadriven"
	"pgregory.net/rapid"
)

// TestDecide runs the cases in testdata/decide. The first line of a case is the node itself, the
// others are the nodes that gossip knows; see parseMember. The node has the start ID 1.
func TestDecide(t *testing.T) {
	datadriven.Walk(t, "testdata/decide", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			var all []Member
			for _, line := range strings.Split(strings.TrimSpace(d.Input), "\n") {
				all = append(all, parseMember(t, line))
			}
			nodes := all[0].Expect
			d.MaybeScanArgs(t, "init", &nodes)
			got := Decide(all[0], []members.StartID{1}, all[1:], nodes)
			out := fmt.Sprintf("%s: %s\n", got.Choice, got.Why)
			for _, id := range got.Voters {
				out += fmt.Sprintf("  %s\n", id)
			}
			return out
		})
	})
}

// parseMember reads a line of this form:
//
//	ID [expect=N] [cluster=N] [data] [founder=RUN] [non-voter] [dead|left]
func parseMember(t *testing.T, line string) Member {
	words := strings.Fields(line)
	m := Member{ID: words[0], State: "alive", Gossip: words[0] + ":7073", Meta: Meta{Raft: words[0] + ":7072"}}
	for _, w := range words[1:] {
		key, value, _ := strings.Cut(w, "=")
		switch key {
		case "expect":
			m.Expect, _ = strconv.Atoi(value)
		case "cluster":
			n, _ := strconv.Atoi(value)
			m.Cluster = clusterID(n)
		case "data":
			m.HasData = true
		case "founder": // the node is bootstrapping, and this start ID is one of the founders
			n, _ := strconv.Atoi(value)
			m.HasData, m.Founders = true, Founders{uint32(n)}
		case "non-voter":
			m.NonVoter = true
		case "dead", "left":
			m.State = key
		default:
			t.Fatalf("word %q", w)
		}
	}
	return m
}

// TestOneBootstrap checks that at most one node of any set bootstraps, that it has no data, and that its
// voters are the whole set.
func TestOneBootstrap(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 6).Draw(t, "nodes")
		members := make([]Member, n)
		for i := range members {
			members[i] = Member{
				ID: fmt.Sprintf("n%d", i), State: rapid.SampledFrom([]string{"alive", "alive", "alive", "dead"}).Draw(t, "state"),
				Meta: Meta{
					Expect:  rapid.SampledFrom([]int{0, n, n, n, n, n + 1}).Draw(t, "expect"),
					HasData: rapid.IntRange(0, 9).Draw(t, "data") == 0,
				},
			}
		}
		bootstraps := 0
		for i, self := range members {
			self.State = "alive"
			var others []Member
			for j, m := range members {
				if j != i {
					others = append(others, m)
				}
			}
			d := Decide(self, nil, others, cmp.Or(self.Expect, n)) // nodes without the flag get concurrent calls of Init
			if d.Choice != Bootstrap {
				continue
			}
			bootstraps++
			if self.HasData || len(d.Voters) != n {
				t.Errorf("%s bootstraps with %v", self.ID, d.Voters)
			}
			for _, m := range others {
				if m.HasData || m.State == "dead" {
					t.Errorf("%s bootstraps next to %+v", self.ID, m)
				}
			}
		}
		if bootstraps > 1 {
			t.Errorf("%d nodes bootstrap a cluster", bootstraps)
		}
	})
}

func TestMeta(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		address := rapid.StringN(0, 40, 90)
		m := Meta{
			Cluster: [16]byte(rapid.SliceOfN(rapid.Byte(), 16, 16).Draw(t, "cluster")),
			StartID: rapid.Uint64().Draw(t, "start ID"),
			Expect:  rapid.IntRange(0, 1000).Draw(t, "expect"),
			HasData: rapid.Bool().Draw(t, "data"), NonVoter: rapid.Bool().Draw(t, "non-voter"),
			Founders: Founders{2: rapid.Uint32().Draw(t, "founder")},
			Ending:   rapid.Bool().Draw(t, "ending"), Drained: rapid.Bool().Draw(t, "drained"),
			API: address.Draw(t, "api"), HTTP: address.Draw(t, "http"), Raft: address.Draw(t, "raft"),
			Version: rapid.StringN(0, 20, 64).Draw(t, "version"),
		}
		b, err := m.Encode()
		if err != nil {
			t.Fatal(err)
		}
		if got, err := DecodeMeta(b); got != m || err != nil {
			t.Fatalf("got %+v, %v, want %+v", got, err, m)
		}
		for i := range b {
			if _, err := DecodeMeta(b[:i]); err == nil {
				t.Fatalf("%d bytes of %d were accepted", i, len(b))
			}
		}
	})
	if _, err := (Meta{Raft: strings.Repeat("x", 512)}).Encode(); err == nil {
		t.Error("metadata that is too long was encoded")
	}
}

func FuzzDecodeMeta(f *testing.F) {
	b, _ := Meta{Expect: 3, API: "a:1", HTTP: "b:2", Raft: "c:3"}.Encode()
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		m, err := DecodeMeta(b)
		if err != nil {
			return
		}
		again, err := m.Encode()
		if err != nil {
			return // too long
		}
		if back, err := DecodeMeta(again); err != nil || back != m {
			t.Fatalf("%+v became %+v, %v", m, back, err)
		}
	})
}
