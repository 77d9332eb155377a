package monitor

import (
	"cmp"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/topic"
	"chorale/node/replica"
	"chorale/raftfsm"
	"chorale/segments"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"
)

var epoch = time.Unix(1_000_000, 0)

func TestHistory(t *testing.T) {
	var h History
	ack := prometheus.NewHistogram(prometheus.HistogramOpts{Buckets: []float64{1, 2, 4}})
	add := func(step int, observations ...float64) {
		for _, seconds := range observations {
			ack.Observe(seconds)
		}
		var m dto.Metric
		ack.Write(&m)
		h.Add(Reading{
			Time:      epoch.Add(time.Duration(step) * Interval),
			LastSeq:   uint64(100 * step),
			Delivered: uint64(10 * step),
			Ack:       m.Histogram,
			Files:     []segments.FileMeta{{Bytes: 300, Tier: 2}, {Bytes: 100}},
		})
	}
	add(1, 0.1, 0.1, 0.1)
	add(2, 1.5, 1.5, 1.5, 1.5, 99)
	want := &api.Sample{
		EndTime:     api.Timestamp(epoch.Add(2 * Interval).UnixNano()),
		PublishRate: 20, DeliveryRate: 2, Files: 2, WriteAmplification: 2.5,
		Ack: &api.Latency{Median: api.Duration(1625 * time.Millisecond), P99: api.Duration(4 * time.Second)},
	}
	if got := h.Since(epoch); len(got) != 1 || !proto.Equal(got[0], want) {
		t.Errorf("got %v, want %v", got, want)
	}
	for step := 3; step <= 1000; step++ {
		add(step)
	}
	if all, last := h.Since(epoch), h.Since(epoch.Add(999*Interval)); len(all) != 720 || len(last) != 1 ||
		last[0].Ack != nil {
		t.Errorf("%d samples, and the last is %v", len(all), last)
	}
}

func TestSubscriptions(t *testing.T) {
	var all Subscriptions
	const start, end = 100_000, 100_500
	open := func(client string, from, to, until uint64, a api.SubscriptionStatus_Activity) *Subscription {
		s := &Subscription{Client: client, Opened: epoch, Until: until}
		s.Sent(0, from)
		all.Add(s, start)
		s.Sent(50, to)
		s.Begin(a)
		return s
	}
	open("sleeping", 10, 10, 0, api.SubscriptionStatus_IDLE)
	open("busy", start, end-9, 0, api.SubscriptionStatus_SENDING)
	open("stuck", start-1, start-1, 0, api.SubscriptionStatus_SENDING)
	open("gaining", 0, 10_500, 0, api.SubscriptionStatus_READING)
	open("losing", 0, 100, 0, api.SubscriptionStatus_THROTTLED)
	open("bounded", 0, 5000, 20_000, api.SubscriptionStatus_READING)
	all.Remove(open("closed", 0, 0, 0, api.SubscriptionStatus_READING))
	all.Measure(epoch.Add(Interval), end)

	list := func(visible func(access.ID) bool, search string, limit int) string {
		r := all.List(func(s *Subscription) bool { return visible(access.ID(len(s.Client))) }, search, limit, end)
		text := fmt.Sprintf("%d of %d", r.Behind, r.Total)
		for _, s := range r.Subscriptions {
			text += fmt.Sprintf(", %s %d %v %v", s.Client, s.GetLag(), s.Rate, s.Left.AsDuration())
		}
		return text
	}
	every := func(access.ID) bool {
		if !all.mu.TryLock() {
			t.Fatal("no subscription can start during a search")
		}
		all.mu.Unlock()
		return true
	}
	for want, got := range map[string]string{
		"4 of 6, losing 100400 10 0s, gaining 90000 10 45s, bounded 15000 10 15s, stuck 501 10 0s": list(every, "", 4),
		"0 of 1, sleeping 0 10 0s": list(every, "sleep", 9),
		"0 of 1, busy 0 10 0s":     list(func(id access.ID) bool { return id == 4 }, "", 9),
	} {
		if got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
	}
}

func TestStuckTime(t *testing.T) {
	var all Subscriptions
	s := &Subscription{Opened: epoch}
	s.Begin(api.SubscriptionStatus_SENDING)
	all.Add(s, 100_000)
	for i, step := range []struct {
		position uint64
		want     time.Duration
	}{{7, 0}, {7, Interval}, {7, 2 * Interval}, {8, 0}, {8, Interval}} {
		s.Sent(0, step.position)
		all.Measure(epoch.Add(time.Duration(i+1)*Interval), 100_000)
		if got := s.status(100_000).Stuck.AsDuration(); got != step.want {
			t.Errorf("step %d: stuck for %v, want %v", i, got, step.want)
		}
	}
	s.Sent(1, 9)
	if s.status(100_000).Stuck != nil {
		t.Error("it has moved since the last measurement, but is still stuck")
	}
}

// TestTimeLeft follows a program that handles 1,000 messages per second, while the stream grows by 200. Buffers lie
// between the two, so the node sends in bursts. The estimate must follow the program, and end when that hangs.
func TestTimeLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const backlog, burst, hangsAfter = 80_000, 20_000, 60
		var all Subscriptions
		s := &Subscription{Reports: true, Opened: time.Now()}
		s.Begin(api.SubscriptionStatus_SENDING)
		id, _ := all.Add(s, backlog)

		for second := uint64(0); second <= hangsAfter+10; second++ {
			handled, end := 1000*min(second, hangsAfter), backlog+200*second
			if sent := s.position.Load(); sent < handled+burst/2 {
				s.handling.send(sent+1, sent+burst, time.Now())
				s.Sent(burst, sent+burst)
			}
			if second%2 == 0 {
				all.Report("", id, handled)
			}

			if second > 0 && second%10 == 0 {
				all.Measure(time.Now(), end)
				want := time.Duration((end-handled)/800) * time.Second
				if second > hangsAfter {
					want = 0
				}
				if got := s.status(end).Left.AsDuration(); got != want {
					t.Errorf("after %d s: %v left, want %v", second, got, want)
				}
			}
			time.Sleep(time.Second)
		}
	})
}

// topicSlice implements Topics. A topic without a name doesn't exist.
type topicSlice []replica.Topic

func (s topicSlice) Len() uint32                        { return uint32(len(s)) }
func (s topicSlice) At(id uint32) (replica.Topic, bool) { return s[id], s[id].Name != "" }

// TestBrowse compares Browse with sums that are computed one name at a time.
func TestBrowse(t *testing.T) {
	name := func(least int) *rapid.Generator[string] {
		levels := rapid.SliceOfN(rapid.SampledFrom([]string{"a", "ab", "B"}), least, least+2)
		return rapid.Map(levels, func(l []string) string { return strings.Join(l, "/") })
	}
	rapid.Check(t, func(t *rapid.T) {
		sizes := rapid.MapOf(name(1), rapid.Uint64Range(1, 5)).Draw(t, "topics")
		q := &api.BrowseTopicsRequest{
			Prefix: name(0).Draw(t, "prefix"),
			Search: rapid.SampledFrom([]string{"", "", "b"}).Draw(t, "search"),
			Limit:  rapid.Uint32Range(1, 4).Draw(t, "limit"),
		}
		topics := topicSlice{{}}
		sums := map[string]*api.Branch{}
		traffic := Traffic{Window: 2 * time.Second, Topics: map[string]Volume{}}
		for name, size := range sizes {
			topics = append(topics, replica.Topic{
				Name: name, TopicStats: raftfsm.TopicStats{Messages: 1, Bytes: size, LastSeq: size},
			})
			traffic.Topics[name] = Volume{2, 2 * size}
			if q.Prefix != "" && !topic.Covers(q.Prefix+"/**", name) || !strings.Contains(strings.ToLower(name), q.Search) {
				continue
			}
			key := name
			if q.Search == "" {
				key = topic.Head(name, len(strings.FieldsFunc(q.Prefix, func(r rune) bool { return r == '/' }))+1)
			}
			s := cmp.Or(sums[key], &api.Branch{})
			sums[key] = &api.Branch{
				Name: key, Subtree: s.Subtree || key != name, Topics: s.Topics + 1, Messages: s.Messages + 1, Bytes: s.Bytes + size,
				LastSeq: max(s.LastSeq, size), MessageRate: s.MessageRate + 1, ByteRate: s.ByteRate + float64(size),
			}
		}
		want := slices.SortedFunc(maps.Values(sums), func(a, b *api.Branch) int {
			return cmp.Or(cmp.Compare(b.Bytes, a.Bytes), strings.Compare(a.Name, b.Name))
		})
		got, err := browse(q, topics, traffic, rapid.IntRange(0, 4).Draw(t, "first pass"))
		same := func(a, b *api.Branch) bool { return proto.Equal(a, b) }
		if err != nil || int(got.EntryCount) != len(want) ||
			!slices.EqualFunc(got.Entries, want[:min(len(want), int(q.Limit))], same) {
			t.Fatalf("got %v, %v, want %v", got, err, want)
		}
	})
}

// manyTopics formats the names of n topics from a group of 1,000 and a number.
func manyTopics(n int, format string) topicSlice {
	topics := make(topicSlice, n)
	for i := range topics {
		topics[i] = replica.Topic{
			Name: fmt.Sprintf(format, i%1000, i), TopicStats: raftfsm.TopicStats{Bytes: uint64(i % 9973)},
		}
	}
	return topics
}

func TestBrowseWideLevel(t *testing.T) {
	const n = 100_000
	topics := manyTopics(n, "%d-%d/state")
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	got, err := Browse(&api.BrowseTopicsRequest{Limit: 50}, topics, Traffic{Window: time.Minute})
	runtime.ReadMemStats(&after)
	if allocated := after.TotalAlloc - before.TotalAlloc; err != nil || got.EntryCount != n || allocated > 3<<20 {
		t.Errorf("%d entries, %v, and %d bytes allocated; want %d entries and at most 3 MiB",
			got.GetEntryCount(), err, allocated, n)
	}
}

// BenchmarkBrowse sums up a million topics, in a thousand subtrees and in a million.
func BenchmarkBrowse(b *testing.B) {
	for name, format := range map[string]string{"tree": "%d/%d", "wide": "%d-%d/state"} {
		b.Run(name, func(b *testing.B) {
			topics := manyTopics(1_000_000, format)
			for b.Loop() {
				Browse(&api.BrowseTopicsRequest{Limit: 50}, topics, Traffic{Window: time.Minute})
			}
		})
	}
}
