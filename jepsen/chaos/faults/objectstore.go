//go:build linux

package faults

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"time"

	"chorale/internal/wait"
	"chorale/jepsen/chaos/testbed"
)

// requestWait is how long the fault object-store waits for a request that it can affect.
const requestWait = 15 * time.Second

func init() {
	register(Fault{
		Name:    "object-store",
		Summary: "make the object store fail, hang or lie",
		Details: "With this fault, the nodes keep their older files in a bucket that the tool serves. " +
			"Readers may have to wait, but nothing may be lost. The ways to fail:\n" +
			"  busy    all requests get the status 503\n" +
			"  hang    requests take effect only when the fault ends\n" +
			"  mute    requests take effect, but the connection breaks before the answer\n" +
			"  forget  uploads are confirmed, but not stored\n" +
			"  flip    downloads have a flipped bit\n" +
			"  whole   a request for a range gets the whole object\n" +
			"  flaky   every fifth request breaks off, hangs, or gets the status 503 or 500",
		Needs:   testbed.Objects,
		Longest: 8 * time.Second,
		Options: []Option{
			{
				Name: "how", Help: "the way to fail",
				Values: []string{"busy", "hang", "mute", "forget", "flip", "whole", "flaky"},
			},
		},
		Inject: func(ctx context.Context, e *Event) error {
			how := e.Options["how"]
			ended := make(chan struct{})
			defer close(ended)

			var all, requests atomic.Int64
			defer e.Cluster.Intercept(func(w http.ResponseWriter, r *http.Request, store http.Handler) {
				failure := failureOf(how, r, all.Add(1)-1)
				if failure == "" {
					store.ServeHTTP(w, r)
					return
				}
				requests.Add(1)
				failRequest(failure, ended, w, r, store)
			})()

			if err := e.Wait(); err != nil {
				return err
			}

			// The fault's duration has passed. If it hasn't hit a request yet, it has tested nothing, so it goes on.
			ctx, cancel := context.WithTimeout(ctx, requestWait)
			defer cancel()
			if !wait.Until(ctx, 10*time.Millisecond, func() bool { return requests.Load() > 0 }) {
				return ErrNoEffect
			}
			e.Notef("requests affected: %d", requests.Load())
			return nil
		},
	})
}

// With how=flaky, one request in flakyEvery fails, and flakyFailures take turns. A real store fails far fewer, but a
// fault sees only a few hundred requests.
const flakyEvery = 5

var flakyFailures = []string{"break", "hang", "busy", "error"}

// failureOf returns how a request fails, or "" if it doesn't. The fault has seen n requests before it.
func failureOf(how string, r *http.Request, n int64) string {
	switch {
	case how == "flaky" && n%flakyEvery == 0:
		return flakyFailures[int(n/flakyEvery)%len(flakyFailures)]
	case how != "flaky" && harms(how, r):
		return how
	}
	return ""
}

// harms reports whether a way to fail applies to a request.
func harms(how string, r *http.Request) bool {
	switch how {
	case "forget":
		return r.Method == http.MethodPut
	case "flip":
		return r.Method == http.MethodGet && r.URL.RawQuery == "" // a listing has a query
	case "whole":
		return r.Header.Get("Range") != ""
	}
	return true
}

func failRequest(how string, ended <-chan struct{}, w http.ResponseWriter, r *http.Request, store http.Handler) {
	switch how {
	case "busy":
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprint(w, "<Error><Code>SlowDown</Code><Message>The store is busy.</Message></Error>")
	case "error":
		w.WriteHeader(http.StatusInternalServerError)
		fmt.Fprint(w, "<Error><Code>InternalError</Code><Message>Please try again.</Message></Error>")
	case "break":
		body := answerHeader(w, r, store)
		_, _ = w.Write(body[:len(body)/2]) // the node may have given up
		if len(body) > 0 {
			_ = http.NewResponseController(w).Flush()
		}
		panic(http.ErrAbortHandler) // closes the connection
	case "hang":
		<-ended
		store.ServeHTTP(w, r)
	case "mute":
		store.ServeHTTP(httptest.NewRecorder(), r)
		panic(http.ErrAbortHandler) // closes the connection
	case "forget":
		w.Header().Set("ETag", `"0"`)
	case "flip":
		body := answerHeader(w, r, store)
		if len(body) > 0 {
			body[len(body)/2] ^= 1
		}
		_, _ = w.Write(body) // the node may have given up
	case "whole":
		r.Header.Del("Range")
		store.ServeHTTP(w, r)
	}
}

// answerHeader passes a request to the store. It writes the header of the response, and returns the body.
func answerHeader(w http.ResponseWriter, r *http.Request, store http.Handler) (body []byte) {
	answer := httptest.NewRecorder()
	store.ServeHTTP(answer, r)
	maps.Copy(w.Header(), answer.Header())
	w.WriteHeader(answer.Code)
	return answer.Body.Bytes()
}
