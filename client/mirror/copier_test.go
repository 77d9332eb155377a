package mirror

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/message"

	"pgregory.net/rapid"
)

// TestCopiesFollowPaths sends a message through random mirrors between up to five clusters. It must take each path that
// repeats no cluster once, and no other path.
func TestCopiesFollowPaths(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		type link struct {
			from, to string
			copier   *copier
		}
		cluster := rapid.Custom(func(t *rapid.T) string {
			return strings.Repeat(fmt.Sprint(rapid.IntRange(0, 4).Draw(t, "cluster")), message.OriginIDBytes)
		})
		var links []link
		for range rapid.IntRange(1, 10).Draw(t, "mirrors") {
			if from, to := cluster.Draw(t, "from"), cluster.Draw(t, "to"); from != to {
				links = append(links, link{from, to, &copier{
					source: from, targets: []string{to}, localOnly: rapid.Bool().Draw(t, "local only"),
					prefix: rapid.SampledFrom([]string{"", "p"}).Draw(t, "prefix"),
				}})
			}
		}
		first := client.Delivery{
			Seq: rapid.Uint64().Draw(t, "seq"), Time: time.Unix(0, rapid.Int64Min(0).Draw(t, "time")), Topic: "a",
			Payload: rapid.SliceOf(rapid.Byte()).Draw(t, "payload"), Headers: []client.Header{{Key: "own"}},
		}
		var visit func(d client.Delivery, path []string)
		visit = func(d client.Delivery, path []string) {
			for _, l := range links {
				if l.from != path[len(path)-1] {
					continue
				}
				e, copied := l.copier.copy(d)
				if want := !slices.Contains(path, l.to) && (len(path) == 1 || !l.copier.localOnly); copied != want {
					t.Fatalf("after %s, the copy to %s is %v, want %v", path, l.to, copied, want)
				}
				if !copied {
					continue
				}
				next := client.Delivery{Seq: 7, Time: time.Unix(7, 0), Topic: e.Topic, Headers: e.Headers, Payload: d.Payload}
				o, ok := next.Origin()
				if !ok || !slices.Equal(o.Clusters, path) || o.Seq != first.Seq || !o.Time.Equal(first.Time) ||
					len(next.Headers) != 2 || next.Headers[0].Key != "own" {
					t.Fatalf("after %s, the headers are %q", path, next.Headers)
				}
				visit(next, append(slices.Clone(path), l.to))
			}
		}
		visit(first, []string{cluster.Draw(t, "start")})
	})
}

func TestDeadLettersStayInTheirCluster(t *testing.T) {
	c := &copier{source: "a", targets: []string{"b"}}
	ofGroup := []client.Header{{Key: message.GroupHeader, Value: []byte("shop/g")}}

	if _, copied := c.copy(client.Delivery{Topic: "shop/failed/_dead/shop/42", Headers: ofGroup}); copied {
		t.Error("a dead letter was copied")
	}
	for _, d := range []client.Delivery{{Topic: "shop/42", Headers: ofGroup}, {Topic: "games/_dead/42"}} {
		if _, copied := c.copy(d); !copied {
			t.Errorf("an ordinary message of %s was skipped", d.Topic)
		}
	}
}

// TestReimportedCopyIsLocal follows the guide's way to undo a deletion.
func TestReimportedCopyIsLocal(t *testing.T) {
	source, target := strings.Repeat("a", message.OriginIDBytes), strings.Repeat("b", message.OriginIDBytes)
	c := &copier{source: source, targets: []string{target}, localOnly: true}

	exported, _ := c.copy(client.Delivery{Seq: 1, Topic: "a"})
	again, copied := c.copy(client.Delivery{Seq: 9, Topic: "a", Headers: exported.Headers})

	stored := client.Delivery{Topic: "a", Headers: again.Headers}
	origin, _ := stored.Origin()
	if !copied || len(again.Headers) != 1 || origin.Seq != 9 || !slices.Equal(origin.Clusters, []string{source}) {
		t.Errorf("copied: %v, with the headers %q", copied, again.Headers)
	}
}

// FuzzOrigin gives a header any value with a valid checksum. The copy must not return to its source.
func FuzzOrigin(f *testing.F) {
	for _, value := range []string{"", " ", "a", "a,b 1 2026-01-31T09:00:00Z", "a x y", "a 1 2 3"} {
		f.Add([]byte(value))
	}
	f.Fuzz(func(t *testing.T, value []byte) {
		origin := client.Header{Key: client.HeaderOrigin, Value: message.AppendOriginSum(value, "a", nil)}
		d := client.Delivery{Topic: "a", Headers: []client.Header{origin}}
		d.Origin()
		e, copied := (&copier{source: "source", targets: []string{"target"}}).copy(d)
		if !copied {
			return
		}
		d.Headers = e.Headers
		if _, back := (&copier{source: "target", targets: []string{"source"}}).copy(d); back {
			t.Fatalf("%q returns to its source", e.Headers)
		}
	})
}
