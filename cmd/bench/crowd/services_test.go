package crowd

import (
	"context"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// newTestServices returns four services that each read a tenth of 300,000 messages. Their speeds are 125, 175, 225
// and 275 messages per second.
func newTestServices() *Services {
	c := &Services{
		Clients:  4,
		Subtrees: 10,
		Speed:    200,
		For:      10 * time.Second,
		History:  &History{Prefix: "p", ID: "x", Messages: 300_000, Topics: 1000, Size: MinSize, Nested: true},
	}
	for n := 0; n < c.History.Messages; n += c.History.Topics {
		c.Seqs = append(c.Seqs, uint64(n+1))
	}
	return c
}

// serve imitates a server in which message number n has the seq n+1. It selects the messages by the service's filter,
// and calls before with the count of those that it has sent. It leaves a message out if that returns false.
func serve(h *History, before func(sent int) bool) func(context.Context, *Service) error {
	whole := h.Whole()
	return func(_ context.Context, s *Service) error {
		filters, after := s.subscription()
		sent := 0
		for n := int(after); n < whole.Messages && !s.Done(); n++ {
			topic, payload := whole.Message(n, nil)
			if !strings.HasPrefix(topic, strings.TrimSuffix(filters[0], "**")) {
				continue
			}

			if before(sent) {
				if err := s.Receive(uint64(n+1), topic, payload); err != nil {
					return err
				}
			}
			sent++
		}
		return nil
	}
}

func TestServicesMeasureTheirWaiting(t *testing.T) {
	for _, c := range []struct {
		name                        string
		pauseBefore                 int // the server pauses before this message
		pause                       time.Duration
		rate, waiting, firstMessage float64
	}{
		{"an ideal server", 0, 0, 800, 0, 0},
		{"a late start", 0, 2 * time.Second, 640, 20, 2},
		{"a start after the end", 0, time.Minute, 0, 100, 60},
		{"a pause that the chunk covers", 500, chunkTime / 2, 800, 0, 0},
		{"a pause until after the end", 1, time.Minute, 0, 100, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			services := newTestServices()
			report := services.Run(t.Context(), serve(services.History, func(sent int) bool {
				if sent == c.pauseBefore {
					time.Sleep(c.pause)
				}
				return true
			}))
			if err := report.Err(); err != nil {
				t.Fatalf("%s: %v", c.name, err)
			}

			r := report.Services
			got := []float64{r.Demand, r.Rate, r.MedianWaiting, r.LastFirstMessage}
			want := []float64{800, c.rate, c.waiting, c.firstMessage}
			if !slices.EqualFunc(got, want, func(a, b float64) bool { return math.Abs(a-b) < 0.01 }) {
				t.Errorf("%s: the demand, the rate, the waiting and the first message are %v, want %v", c.name, got, want)
			}
		})
	}
}

func TestServicesReadEachShareToTheEnd(t *testing.T) {
	for _, subtrees := range []int{1, 10, 100, 1000} {
		synctest.Test(t, func(t *testing.T) {
			services := newTestServices()
			services.History.Messages = 12_000
			services.Subtrees = subtrees
			services.For = time.Hour
			report := services.Run(t.Context(), serve(services.History, func(int) bool { return true }))
			if err := report.Err(); err != nil {
				t.Fatalf("%d subtrees: %v", subtrees, err)
			}

			// The services start at the messages 0, 2,000, 4,000 and 6,000.
			want := (12_000 + 10_000 + 8000 + 6000) / subtrees
			if r := report.Services; r.Handled != want || r.ReachedEnd != 4 || r.MostWaiting != 0 {
				t.Errorf("%d subtrees: got %+v, want %d messages without waiting", subtrees, r, want)
			}
		})
	}
}

func TestServicesNoticeMissingMessages(t *testing.T) {
	for name, sends := range map[string]func(sent int) bool{
		"the first one":     func(sent int) bool { return sent != 0 },
		"one in the middle": func(sent int) bool { return sent != 100 },
		"the last ones":     func(sent int) bool { return sent < 100 },
	} {
		synctest.Test(t, func(t *testing.T) {
			services := newTestServices()
			report := services.Run(t.Context(), serve(services.History, sends))
			if report.Errors != services.Clients || report.Services != nil {
				t.Errorf("without %s: got %d errors and the figures %+v", name, report.Errors, report.Services)
			}
		})
	}
}
