package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"chorale/internal/must"
)

func TestReportIfSlow(t *testing.T) {
	for took, want := range map[time.Duration]string{time.Second: "", time.Minute: "chorale: waiting: it is busy\n"} {
		synctest.Test(t, func(t *testing.T) {
			var progress strings.Builder
			done := reportIfSlow(&progress, "it is busy")
			time.Sleep(took)
			done()

			time.Sleep(time.Minute)
			synctest.Wait()
			must.Equal(t, progress.String(), want)
		})
	}
}

func TestPollSaysWhy(t *testing.T) {
	for name, test := range map[string]struct {
		why       func(waited time.Duration) string
		wantLines int
		wantErr   error
	}{
		"a short wait": {
			why: func(waited time.Duration) string { return unless(waited > time.Second, nil, "starting") },
		},
		"one reason": {
			why:       func(waited time.Duration) string { return unless(waited > time.Minute, nil, "starting") },
			wantLines: 1,
		},
		"an error after a reason": {
			why: func(waited time.Duration) string {
				if waited > time.Minute {
					return unless(true, errors.New("refused"), "")
				}
				return "starting"
			},
			wantLines: 2,
			wantErr:   errTimeout,
		},
		"a reason with a figure": { // after 2, 6, 14, 30 and 62 s, and then once per minute
			why:       func(waited time.Duration) string { return fmt.Sprint("copied for ", waited) },
			wantLines: 5 + 8,
			wantErr:   errTimeout,
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			var progress strings.Builder
			start := time.Now()
			err := poll(t.Context(), &progress, 10*time.Minute, func(context.Context) string {
				return test.why(time.Since(start))
			})

			if lines := strings.Count(progress.String(), "chorale: waiting: "); lines != test.wantLines {
				t.Errorf("%s: it has printed\n%s", name, &progress)
			}
			must.Equal(t, err == test.wantErr, true)
		})
	}
}
