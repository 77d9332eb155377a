package s3

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/internal/wait"
	"chorale/segments/objects"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

func TestEachPartOfTheKeysIsFound(t *testing.T) {
	s := keySource{held: []credentials.Value{
		{AccessKeyID: "ID", SecretAccessKey: "SECRET", SessionToken: "TOKEN"}, {AccessKeyID: "OLD"},
	}}

	for _, part := range []string{"ID", "SECRET", "TOKEN", "OLD"} {
		must.Equal(t, s.appearIn("bad value "+part), true)
	}
	must.Equal(t, s.appearIn("bad value"), false)
}

func TestRefreshOfARole(t *testing.T) {
	var (
		down, slow atomic.Bool
		refreshes  atomic.Int32
		signedWith atomic.Value
	)
	now := time.Now()
	expiry := now.Add(time.Hour)
	answer := make(chan struct{})
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if slow.Load() && !wait.For(r.Context(), answer) {
			return
		}
		switch n := refreshes.Add(1); {
		case down.Load():
			w.WriteHeader(http.StatusForbidden)
		default:
			fmt.Fprintf(w, `{"AccessKeyId": "KEY%d", "SecretAccessKey": "secret", "Expiration": %q}`,
				n, expiry.Format(time.RFC3339))
		}
	}))
	defer service.Close()
	t.Setenv("AWS_WEB_IDENTITY_TOKEN_FILE", "")

	s := serve(t, func(_ http.ResponseWriter, r *http.Request) bool {
		signedWith.Store(r.Header.Get("Authorization"))
		return false
	})("bucket").(*store)
	role := &credentials.IAM{Endpoint: service.URL}
	role.Container.CredentialsRelativeURI = "/keys"
	role.CurrentTime = func() time.Time { return now }
	s.keys.providers = []credentials.Provider{role}
	s.keys.now = role.CurrentTime

	requestAfter := func(d time.Duration) error {
		now = now.Add(d)
		signedWith.Store("")
		_, err := s.List(t.Context(), ".", "")
		return err
	}
	awaitRefresh := func() {
		s.keys.mu.Lock()
		done := s.keys.refreshing
		s.keys.mu.Unlock()
		if done != nil {
			<-done
		}
	}
	expect := func(d time.Duration, key string, wantRefreshes int32) {
		t.Helper()
		must.OK(t, requestAfter(d))
		if !slow.Load() {
			awaitRefresh()
		}
		if got := signedWith.Load().(string); !strings.Contains(got, key) || refreshes.Load() != wantRefreshes {
			t.Fatalf("after %d refreshes, the request has %q", refreshes.Load(), got)
		}
	}
	expect(0, "KEY1", 1)
	expect(10*time.Minute, "KEY1", 1)

	// The old keys serve while they are valid, and not each request asks for new ones.
	down.Store(true)
	expect(40*time.Minute, "KEY1", 2)
	expect(time.Second, "KEY1", 2)
	expect(time.Minute, "KEY1", 3)

	// Then nothing is sent, and the error names the cause. It is no refusal, so a job keeps trying.
	err := requestAfter(10 * time.Minute)
	if !strings.Contains(fmt.Sprint(err), "403 Forbidden") || objects.IsRefusal(err) || signedWith.Load() != "" {
		t.Errorf("got %v", err)
	}

	expiry = now.Add(time.Hour)
	down.Store(false)
	expect(0, "KEY5", 5)

	// Requests neither wait for a slow refresh nor end it.
	expiry = now.Add(2 * time.Hour)
	slow.Store(true)
	expect(50*time.Minute, "KEY5", 5)
	expect(time.Minute, "KEY5", 5)
	close(answer)
	awaitRefresh()
	expect(0, "KEY6", 6)
}
