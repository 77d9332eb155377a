package service

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"chorale/api"
)

// TestResultsKeepTheirOrder gives each batch its result after a random time, so that many overtake earlier ones.
func TestResultsKeepTheirOrder(t *testing.T) {
	const batches = 3 * maxPending
	synctest.Test(t, func(t *testing.T) {
		pending, random := newPendingResults(), rand.New(rand.NewPCG(1, 2))
		go func() {
			for id := range uint64(batches) {
				number, _ := pending.add(t.Context())
				time.AfterFunc(time.Duration(random.IntN(1000)), func() { pending.set(number, &api.PublishResponse{Id: id}) })
				time.Sleep(time.Duration(random.IntN(2) * random.IntN(500)))
			}
			pending.endAfterResults(io.EOF)
		}()

		for id := range uint64(batches) {
			if result, err := pending.take(); result.GetId() != id || err != nil {
				t.Fatalf("result %d: got %v, %v", id, result, err)
			}
		}
		if result, err := pending.take(); result != nil || err != io.EOF {
			t.Errorf("after the last result: got %v, %v", result, err)
		}
	})
}

func TestPendingResultsAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pending := newPendingResults()
		add := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := pending.add(ctx)
			return err
		}
		for i := range maxPending {
			if err := add(); err != nil {
				t.Fatalf("batch %d: %v", i, err)
			}
		}

		pending.set(0, &api.PublishResponse{})
		if add() == nil {
			t.Error("a result that isn't taken has made room")
		}
		if _, err := pending.take(); err != nil {
			t.Fatal(err)
		}
		if first, second := add(), add(); first != nil || second == nil {
			t.Errorf("after one result was taken: got %v and %v, want room for one batch", first, second)
		}
	})
}

// TestEndOfResults ends a stream while its handler waits for the result of a batch.
func TestEndOfResults(t *testing.T) {
	first, second := errors.New("first"), errors.New("second")
	for _, c := range []struct {
		name        string
		end         func(*pendingResults, error)
		wantResults int
	}{{"after results", (*pendingResults).endAfterResults, 1}, {"now", (*pendingResults).endNow, 0}} {
		synctest.Test(t, func(t *testing.T) {
			pending := newPendingResults()
			number, _ := pending.add(t.Context())
			time.AfterFunc(time.Second, func() {
				c.end(pending, first)
				c.end(pending, second)
			})
			defer time.AfterFunc(2*time.Second, func() { pending.set(number, &api.PublishResponse{}) }).Stop()

			results := 0
			_, err := pending.take()
			for ; err == nil; _, err = pending.take() {
				results++
			}
			if results != c.wantResults || err != first {
				t.Errorf("%s: got %d results and %v, want %d and the first cause", c.name, results, err, c.wantResults)
			}
		})
	}
}
