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
	refreshTimeout = 30 * time.Second
	// refreshPause is the time between two attempts to replace keys that are still valid.
	refreshPause = 15 * time.Second
)

// keySource finds the credentials of requests. It replaces the library's credentials.Chain, which drops all errors and
// then sends requests unsigned. S3 denies those, so one failed refresh of a role's keys would look like a permanent
// refusal, although the old keys have a fifth of their life left.
//
// While the old keys are valid, no request waits for the refresh, which can take seconds.
type keySource struct {
	providers []credentials.Provider // in order of precedence; the last is the machine's role
	now       func() time.Time

	// mu guards the fields below. While a refresh runs, only it may use the providers.
	mu         sync.Mutex
	refreshing chan struct{}        // nil unless a refresh runs, which closes it
	current    credentials.Provider // nil until one has given keys
	held       []credentials.Value  // the newest first; requests may still be under way with the second
	nextTryAt  time.Time
	failure    error // of the last refresh
}

func newKeySource() *keySource {
	return &keySource{
		providers: []credentials.Provider{&credentials.EnvAWS{}, &credentials.FileAWSCredentials{}, &credentials.IAM{}},
		now:       time.Now,
	}
}

// IsExpired implements credentials.Provider. It makes the library ask for the keys of each request, so that the library
// learns of a refresh in the background.
func (s *keySource) IsExpired() bool { return true }

// Retrieve implements credentials.Provider.
func (s *keySource) Retrieve() (credentials.Value, error) {
	return s.RetrieveWithCredContext(&credentials.CredContext{})
}

// RetrieveWithCredContext implements credentials.Provider. Its error is never a refusal, so a job waits for the role.
func (s *keySource) RetrieveWithCredContext(request *credentials.CredContext) (credentials.Value, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	isValid := s.now().Before(s.newest().Expiration)
	switch {
	case s.refreshing != nil:
	case s.current != nil && !s.current.IsExpired():
		return s.newest(), nil
	case !isValid || !s.now().Before(s.nextTryAt):
		s.refreshing = make(chan struct{})
		go s.refresh(*request)
	}
	if isValid {
		return s.newest(), nil
	}

	done := s.refreshing
	s.mu.Unlock()
	<-done
	s.mu.Lock()
	if s.failure != nil {
		return credentials.Value{}, s.failure
	}
	return s.newest(), nil
}

// refresh replaces the keys if a provider has some, and then closes s.refreshing.
func (s *keySource) refresh(request credentials.CredContext) {
	provider, keys, err := s.find(request)

	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		s.current = provider
		s.held = []credentials.Value{keys, s.newest()}
	}
	s.failure = err
	s.nextTryAt = s.now().Add(refreshPause)
	close(s.refreshing)
	s.refreshing = nil
}

// find returns the first provider that has keys.
func (s *keySource) find(request credentials.CredContext) (_ credentials.Provider, keys credentials.Value, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), refreshTimeout)
	defer cancel()
	request.Context = ctx

	for _, provider := range s.providers {
		if keys, err = provider.RetrieveWithCredContext(&request); keys.AccessKeyID != "" {
			return provider, keys, nil
		}
	}
	// The error of the file is left out, because it can quote a line with a secret.
	return nil, keys, fmt.Errorf("no credentials: AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY aren't set, "+
		"~/.aws/credentials has none that work, and the role of the machine or pod gave none: %.300v", err)
}

// newest returns the current keys, or the zero value. The caller holds the lock.
func (s *keySource) newest() credentials.Value {
	if len(s.held) == 0 {
		return credentials.Value{}
	}
	return s.held[0]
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
