package main

import (
	"strings"
	"testing"
	"time"

	"chorale/api"
)

func exactly(n uint64) *api.Amount { return &api.Amount{Estimate: n, Low: n, High: n} }

// TestExplanation: neighbours without a matching message share a line, and estimates have a mark.
func TestExplanation(t *testing.T) {
	nothing := func(first, last uint64) *api.ExplainPart {
		return &api.ExplainPart{
			Source:     api.ExplainPart_FILES,
			FirstSeq:   first,
			LastSeq:    last,
			Files:      1,
			FilesAsked: 1,
			TableBytes: 100,
			ReadBytes:  100,
		}
	}
	x := &api.ExplainResponse{
		Opened: &api.Opened{NodeId: "n1", Filters: []string{"a/**", "b"}, AfterSeq: 99},
		Parts: []*api.ExplainPart{
			{
				Source: api.ExplainPart_FILES, FirstSeq: 100, LastSeq: 2000, Tier: 1,
				Files: 12, FilesAsked: 4, FilesRead: 3, Blocks: 7, TableBytes: 1 << 10,
				ReadBytes: 4 << 10, DecodedBytes: 64 << 10, Bytes: &api.Amount{Estimate: 50 << 10, Low: 48 << 10, High: 60 << 10},
				Messages: &api.Amount{Estimate: 1200, Low: 1100, High: 1300},
			},
			nothing(2001, 2500), nothing(2501, 3000),
			{Source: api.ExplainPart_MEMORY, FirstSeq: 3001, LastSeq: 3002, Bytes: exactly(0), Messages: exactly(0)},
			{Source: api.ExplainPart_TIP, FirstSeq: 3003, LastSeq: 3010, Bytes: exactly(96), Messages: exactly(2)},
		},
		Total: &api.ExplainTotal{
			ReadBytes:    4<<10 + 200,
			CachedBytes:  1 << 10,
			DiskReads:    9,
			DecodedBytes: 64 << 10,
			Bytes:        &api.Amount{Estimate: 50<<10 + 96, Low: 48<<10 + 96, High: 60<<10 + 96},
			Messages:     &api.Amount{Estimate: 1202, Low: 1102, High: 1302},
		},
	}
	const want = `FROM SEQ  TO SEQ  IN      TIER  FILES  SKIPPED  MATCHING  READ     DECODED  DELIVER    MESSAGES
100       2,000   files   1     12     8        3         4 KiB    64 KiB   ~50 KiB    ~1,200
2,001     3,000   files   0     2      0        0         200 B    0 B      0 B        0
3,001     3,002   memory                                                    0 B        0
3,003     3,010   tip                                                       96 B       2
total             files         14     8        3         4.2 KiB  64 KiB   ~50 KiB    ~1,200
total             all                                                       ~50.1 KiB  ~1,202

The node would skip 8 of 14 files. It would decode 1.28 bytes per byte wanted, and waste 14 KiB.
With cold caches, that takes about 9 disk reads, including the reads of indexes.
`
	var b strings.Builder
	if err := printExplanation(&b, x); err != nil || b.String() != want {
		t.Errorf("%v\n%s", err, b.String())
	}
}

func TestExplanationAfterRetention(t *testing.T) {
	for oldest, want := range map[uint64]string{9: "There are no messages after seq 9", 10: "Retention has deleted"} {
		var b strings.Builder
		err := printExplanation(&b, &api.ExplainResponse{Opened: &api.Opened{AfterSeq: 9, OldestSeq: oldest}})
		if err != nil || !strings.HasPrefix(b.String(), want) {
			t.Errorf("oldest seq %d: %v, %s", oldest, err, b.String())
		}
	}
}

func TestLayoutSample(t *testing.T) {
	run, none := &api.SortedRun{Size: new(api.FilesSize)}, new(api.WasteSample)
	for want, waste := range map[string]*api.Waste{
		"couldn't measure": nil,
		"measured 7s ago":  {MeasureTime: api.Timestamp(3e9), Topics: none, Subtrees: none},
	} {
		var b strings.Builder
		err := printLayout(&b, &api.Layout{History: new(api.HistoryStatus), Run: run, Waste: waste}, time.Unix(10, 0))
		if err != nil || !strings.Contains(b.String(), want) {
			t.Errorf("want %q: %v\n%s", want, err, b.String())
		}
	}
}
