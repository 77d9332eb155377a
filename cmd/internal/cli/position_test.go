package cli

import (
	"reflect"
	"testing"
	"time"

	"chorale/client"
)

func TestStart(t *testing.T) {
	now := time.Date(2026, 3, 10, 12, 0, 0, 0, time.FixedZone("UTC+2", 2*3600))
	for in, want := range map[string]client.Start{
		"first":                client.First(),
		"earliest":             client.First(),
		"0":                    client.First(),
		"now":                  client.Tip(),
		"2h":                   client.FromTime(now.Add(-2 * time.Hour)),
		"tip":                  client.Tip(),
		"1":                    client.AfterSeq(0),
		"2026":                 client.AfterSeq(2025),
		"-2h":                  client.FromTime(now.Add(-2 * time.Hour)),
		"-3d":                  client.FromTime(now.Add(-72 * time.Hour)),
		"-1d12h":               client.FromTime(now.Add(-36 * time.Hour)),
		"2026-03-09":           client.FromTime(time.Date(2026, 3, 9, 0, 0, 0, 0, now.Location())),
		"2026-03-09 08:30":     client.FromTime(time.Date(2026, 3, 9, 8, 30, 0, 0, now.Location())),
		"2026-03-09T08:30:01Z": client.FromTime(time.Date(2026, 3, 9, 8, 30, 1, 0, time.UTC)),
	} {
		if got, err := parseStart(in, now); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %v", in, got, err)
		}
	}
	for _, in := range []string{
		"", "-", "-2", "last", "2026-13-01", "-1dx", "-200000d", "--5h", "-1d-48h", "2026-03-10 12:01",
		"2999-01-01",
	} {
		if got, err := parseStart(in, now); err == nil {
			t.Errorf("%q was accepted as %+v", in, got)
		}
	}
}
