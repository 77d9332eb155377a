//go:build linux

package faults

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"chorale/internal/must"
)

// TestFlakyStore checks that single requests fail in each way, while the others succeed.
func TestFlakyStore(t *testing.T) {
	store := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "object") })
	outcomes := map[string]int{}
	for n := range int64(flakyEvery * len(flakyFailures)) {
		ctx, giveUp := context.WithCancel(t.Context())
		ended := make(chan struct{})
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			failure := failureOf("flaky", r, n)
			if failure == "" {
				store(w, r)
				return
			}
			if failure == "hang" {
				giveUp()
			}
			failRequest(failure, ended, w, r, store)
		}))

		outcomes[outcomeOfGet(ctx, server.URL)]++
		giveUp()
		close(ended)
		server.Close()
	}
	must.Equal(t, outcomes, map[string]int{"200": 16, "500": 1, "503": 1, "no answer": 1, "only obj": 1})
}

func outcomeOfGet(ctx context.Context, url string) string {
	response, err := http.DefaultClient.Do(must.Get(http.NewRequestWithContext(ctx, http.MethodGet, url, nil)))
	if errors.Is(err, context.Canceled) {
		return "no answer"
	} else if err != nil {
		return err.Error()
	}
	defer response.Body.Close()

	if body, err := io.ReadAll(response.Body); err != nil {
		return "only " + string(body)
	}
	return fmt.Sprint(response.StatusCode)
}
