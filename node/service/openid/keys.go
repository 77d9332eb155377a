package openid

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"slices"
	"time"

	"chorale/internal/wait"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"
	lru "github.com/hashicorp/golang-lru/v2"
	"golang.org/x/oauth2"
)

// This file keeps the provider's keys. The oidc.RemoteKeySet of the library doesn't fit. It asks the provider after
// each wrong signature, which any unauthenticated caller can send. And it trusts a withdrawn key until a wrong
// signature happens to arrive. Here, one goroutine fetches the keys regularly, and on demand at a limited rate.

const (
	// fetchPause is the least time between two fetches, however many unknown keys callers name.
	fetchPause = 2 * time.Second
	// A node fetches the keys after fetchEvery, to notice withdrawn ones, or after retryEvery if a fetch has failed.
	fetchEvery, retryEvery = 5 * time.Minute, 15 * time.Second
	// maxVerified is how many valid JWTs a node remembers.
	maxVerified = 1024
)

// knowledge is the result of a fetch. Its fields never change.
type knowledge struct {
	endpoint oauth2.Endpoint
	keys     []jose.JSONWebKey
	// verified has the JWTs that these keys have signed, by their hashes.
	verified *lru.Cache[[sha256.Size]byte, *Claims]
}

// fetch is one attempt to get the provider's settings and keys.
type fetch struct {
	done  chan struct{} // closed when the other fields are set
	found *knowledge
	err   error
}

func newFetch() *fetch { return &fetch{done: make(chan struct{})} }

// Run fetches the provider's keys, and keeps them up to date until ctx ends. While the provider is down, the keys from
// the last fetch stay in use. Run always returns nil.
func (p *Provider) Run(ctx context.Context) error {
	defer p.client.CloseIdleConnections()
	for failing := false; ; {
		err := p.fetchNext(ctx)
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil && !failing:
			p.log.Warn("can't get the keys of the OpenID Connect provider: only JWTs with known keys work meanwhile",
				"issuer", p.config.Issuer, "error", fmt.Sprintf("%.300s", err))
		case err == nil && failing:
			p.log.Info("the OpenID Connect provider answers again", "issuer", p.config.Issuer)
		}

		due := fetchEvery
		if failing = err != nil; failing {
			due = retryEvery
		}
		wait.Sleep(ctx, p.pause)
		select {
		case <-p.wake:
		case <-time.After(due):
		case <-ctx.Done():
		}
	}
}

// fetchNext performs p.next. Callers who come later wait for the fetch after it.
func (p *Provider) fetchNext(ctx context.Context) error {
	p.mu.Lock()
	f := p.next
	p.next = newFetch()
	select {
	case <-p.wake:
	default:
	}
	p.mu.Unlock()

	defer close(f.done)
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	f.found, f.err = p.discover(ctx)
	if f.err != nil {
		p.Counts.FailedFetches.Add(1)
		return f.err
	}

	p.known.Store(f.found)
	p.Counts.Fetches.Add(1)
	p.Counts.LastFetch.Store(time.Now().Unix())
	return nil
}

// awaitFetch returns the result of a fetch that begins after the call. So a key that is missing from the result wasn't
// valid when the caller sent its JWT.
func (p *Provider) awaitFetch(ctx context.Context) (*knowledge, error) {
	p.mu.Lock()
	f := p.next
	select {
	case p.wake <- struct{}{}:
	default:
	}
	p.mu.Unlock()

	limit, cancel := context.WithTimeout(ctx, fetchPause+requestTimeout)
	defer cancel()
	if wait.For(limit, f.done) && f.err == nil {
		return f.found, nil
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	// The cause can name hosts of a private network, and the caller is unauthenticated.
	return nil, fmt.Errorf("%w: this node can't get its keys. Try again later; the node's log has the cause",
		ErrUnavailable)
}

func (p *Provider) discover(ctx context.Context) (*knowledge, error) {
	provider, err := oidc.NewProvider(oidc.ClientContext(ctx, p.client), p.config.Issuer)
	if err != nil {
		return nil, err
	}
	var settings struct {
		Keys string `json:"jwks_uri"`
	}
	if err := provider.Claims(&settings); err != nil {
		return nil, err
	}

	k := &knowledge{endpoint: provider.Endpoint()}
	k.keys, err = p.getKeys(ctx, settings.Keys)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", settings.Keys, err)
	}

	if old := p.known.Load(); old != nil && k.hasKeysOf(old) {
		k.verified = old.verified // otherwise unauthenticated callers could empty the cache by causing a fetch
		return k, nil
	}
	k.verified, err = lru.New[[sha256.Size]byte, *Claims](maxVerified)
	return k, err
}

// getKeys returns the public keys for signatures. It skips all others, including those of unknown types.
func (p *Provider) getKeys(ctx context.Context, address string) (keys []jose.JSONWebKey, err error) {
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, err
	}
	q.Header.Set("Cache-Control", "no-cache")
	r, err := p.client.Do(q)
	if err != nil {
		return nil, err
	}
	defer r.Body.Close()
	if r.StatusCode != http.StatusOK {
		return nil, errors.New(r.Status)
	}

	var set struct{ Keys []json.RawMessage }
	if err := json.NewDecoder(r.Body).Decode(&set); err != nil {
		return nil, err
	}
	if set.Keys == nil {
		return nil, errors.New("the response is no set of keys")
	}

	for _, raw := range set.Keys {
		var key jose.JSONWebKey
		if json.Unmarshal(raw, &key) == nil && key.IsPublic() && (key.Use == "" || key.Use == "sig") {
			keys = append(keys, key)
		}
	}
	return keys, nil
}

// hasKeysOf reports whether the provider has withdrawn no key since an earlier fetch.
func (k *knowledge) hasKeysOf(old *knowledge) bool {
	for _, key := range old.keys {
		if !slices.ContainsFunc(k.keys, func(other jose.JSONWebKey) bool { return reflect.DeepEqual(key, other) }) {
			return false
		}
	}
	return true
}

// keysWithID returns the keys that a JWT with this key ID can have. A JWT without an ID can have any.
func (k *knowledge) keysWithID(id string) (keys []jose.JSONWebKey) {
	for _, key := range k.keys {
		if id == "" || key.KeyID == id {
			keys = append(keys, key)
		}
	}
	return keys
}
