package s3

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/minio/minio-go/v7/pkg/credentials"
)

const (
	// Requests wait for a refresh. While the old keys are valid, it must end before a read is overdue, which takes 2 s.
	earlyRefreshTimeout = time.Second
	refreshTimeout      = 30 * time.Second
	// refreshPause is the time between two attempts to replace keys that are still valid.
	refreshPause = 15 * time.Second
)

// keySource finds the credentials of requests. It replaces the library's credentials.Chain, which drops all errors and
// then sends requests unsigned. S3 denies those, so one failed refresh of a role's keys would look like a permanent
// refusal, although the old keys have a fifth of their life left.
type keySource struct {
	providers []credentials.Provider // in order of precedence; the last is the machine's role
	now       func() time.Time

	// The library serializes its calls, which use these fields.
	current   credentials.Provider // nil until one has given keys
	nextTryAt time.Time

	mu   sync.Mutex
	held []credentials.Value // the newest first; requests may still be under way with the second
}

func newKeySource() *keySource {
	return &keySource{
		providers: []credentials.Provider{&credentials.EnvAWS{}, &credentials.FileAWSCredentials{}, &credentials.IAM{}},
		now:       time.Now,
	}
}

// IsExpired implements credentials.Provider.
func (s *keySource) IsExpired() bool {
	return s.current == nil || (s.current.IsExpired() && !s.now().Before(s.nextTryAt))
}

// Retrieve implements credentials.Provider.
func (s *keySource) Retrieve() (credentials.Value, error) {
	return s.RetrieveWithCredContext(&credentials.CredContext{})
}

// RetrieveWithCredContext implements credentials.Provider. Its error is never a refusal, so a job waits for the role.
func (s *keySource) RetrieveWithCredContext(request *credentials.CredContext) (credentials.Value, error) {
	old := s.newest()
	timeout := refreshTimeout
	if old.Expiration.Sub(s.now()) > refreshPause {
		timeout = earlyRefreshTimeout
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	limited := *request
	limited.Context = ctx

	var err error
	for _, provider := range s.providers {
		var keys credentials.Value
		if keys, err = provider.RetrieveWithCredContext(&limited); keys.AccessKeyID != "" {
			s.current = provider
			s.hold(keys, old)
			return keys, nil
		}
	}

	if left := old.Expiration.Sub(s.now()); left > 0 {
		s.nextTryAt = s.now().Add(min(refreshPause, left))
		return old, nil
	}
	// The error of the file is left out, because it can quote a line with a secret.
	return credentials.Value{}, fmt.Errorf("no credentials: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY aren't set, "+
		"~/.aws/credentials has none that work, and the role of the machine or pod gave none: %.300v", err)
}

func (s *keySource) newest() credentials.Value {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.held) == 0 {
		return credentials.Value{}
	}
	return s.held[0]
}

func (s *keySource) hold(keys ...credentials.Value) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held = keys
}

// appearIn reports whether a text contains a part of the credentials.
func (s *keySource) appearIn(text string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	quoted := func(part string) bool { return part != "" && strings.Contains(text, part) }
	return slices.ContainsFunc(s.held, func(keys credentials.Value) bool {
		return quoted(keys.AccessKeyID) || quoted(keys.SecretAccessKey) || quoted(keys.SessionToken)
	})
}
