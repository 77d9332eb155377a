package service

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	"chorale/api"
	"chorale/internal/access"
	"chorale/internal/wait"

	"golang.org/x/time/rate"
)

// This file writes refused calls to the audit log. A refusal only adds to a queue in memory, and one goroutine writes
// each queue at a limited rate. Otherwise an unauthenticated caller could start a Raft commit with each request.
// A refusal that gets no record of its own is counted in another record. node/service/DESIGN.md has the reasons.

const (
	// A node writes refusalBurst records of each queue at once, and then one per refusalEvery.
	refusalBurst, refusalEvery = 60, 10 * time.Second
	// refusalPoll is how often the node looks at the queues. Equal refusals in that time share a record.
	refusalPoll = time.Second
	// A queue holds at most this many records of one caller, and of one tenant. Further refusals are only counted.
	refusalsPerCaller, refusalsPerTenant = 4, 32
	// A queue with maxRefusals records takes only the first record of each tenant, and the count of its others.
	maxRefusals = 1024
	// refusalTextBytes limits the text of an error in a record.
	refusalTextBytes = 300
)

// secretLike matches the secret of a token or a sign-in, and a JWT, even if an error has shortened them.
var secretLike = regexp.MustCompile(secretPrefix + `(session_\w*|[A-Za-z0-9]{8,})|eyJ[\w.-]+`)

// refusal is a record that waits to be written.
type refusal struct {
	auditRecord
	token          *access.Token // nil unless the caller has shown one that the cluster knows
	tenant, caller string        // for the limits of a queue
}

// refusalQueue holds the records that wait for one rate limit, oldest first. It is safe for concurrent use.
type refusalQueue struct {
	mu       sync.Mutex
	waiting  []*refusal
	byTenant map[string][]*refusal
}

// add queues a refusal, or counts it in a record that is already waiting. It reports whether it has only counted it.
func (q *refusalQueue) add(r refusal) (suppressed bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	var last *refusal   // the caller's newest record
	var others *refusal // counts for the tenant's callers that have no record
	own := 0            // how many records the caller has
	tenant := q.byTenant[r.tenant]
	for _, w := range tenant {
		switch {
		case w.caller == "":
			others = w
		case w.caller != r.caller:
		case w.Action == r.Action && w.Protocol == r.Protocol && w.Result == r.Result:
			w.Suppressed++
			return true
		default:
			last = w
			own++
		}
	}

	tenantFull := len(tenant) >= refusalsPerTenant
	queueFull := len(q.waiting) >= maxRefusals
	full := tenantFull || (queueFull && len(tenant) > 0)
	switch {
	case own >= refusalsPerCaller, full && last != nil:
		last.Suppressed++
	case full && others != nil:
		others.Suppressed++
	case full:
		q.push(refusal{auditRecord: auditRecord{By: "others", Time: r.Time, Suppressed: 1}, tenant: r.tenant, token: r.token})
	default:
		q.push(r)
		return false
	}
	return true
}

func (q *refusalQueue) push(r refusal) {
	if q.byTenant == nil {
		q.byTenant = map[string][]*refusal{}
	}

	r.Error = excerpt(r.Error) // it can quote the request, and the record can wait for hours
	q.waiting = append(q.waiting, &r)
	q.byTenant[r.tenant] = append(q.byTenant[r.tenant], &r)
}

// take removes the oldest record, and returns it. It returns nil if there is none.
func (q *refusalQueue) take() *refusal {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) == 0 {
		return nil
	}

	r := q.waiting[0]
	q.waiting = slices.Delete(q.waiting, 0, 1)
	q.byTenant[r.tenant] = q.byTenant[r.tenant][1:]
	if len(q.byTenant[r.tenant]) == 0 {
		delete(q.byTenant, r.tenant)
	}
	return r
}

func (q *refusalQueue) len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.waiting)
}

// expiredToken is the error for a token that the cluster knows, so its caller is authenticated.
type expiredToken struct {
	error
	token *access.Token
}

func (e expiredToken) Unwrap() error { return e.error }

// noteRefusal queues a record if err is about the caller's credentials or rights. The caller may have no token. Only
// the node that the client has called records a refusal.
func (s *Caller) noteRefusal(action string, err error) {
	if err == nil || s.address == "" || !s.keepsAudit() {
		return
	}

	e := s.toError(err).(*Error)
	revoked := e.Reason == api.ReasonRevoked
	aboutAccess := e.Kind == Unauthenticated || e.Kind == Denied
	if !revoked && (s.forwarded || !aboutAccess) {
		return
	}
	if s.token != nil && e.Reason == api.ReasonTokenExpired { // all long streams end like this, and their clients go on
		return
	}
	// End users are many, and come back with expired tokens all the time. Only tokens that aren't genuine are recorded.
	if s.endUser && (s.token != nil || e.Reason == api.ReasonTokenExpired) {
		return
	}

	r := refusal{token: s.token, auditRecord: auditRecord{
		Action: action, By: s.who, Person: s.person, Certificate: s.key.Fingerprint, From: s.address,
		Protocol: s.protocol, Time: time.Now(), Result: string(e.Kind), Error: e.Message,
	}}
	if expired, ok := errors.AsType[expiredToken](err); ok {
		r.token = expired.token
		r.By = "token " + expired.token.Name
	}
	if revoked {
		r.Result = string(Unauthenticated)
	}

	// There are two queues, so that refusals which anybody can cause don't delay the records of known callers.
	queue := &s.refusedKnown
	switch known, isPerson := errors.AsType[refusedPerson](err); {
	case isPerson: // anybody with an account at the provider can cause this
		queue = &s.refusedUnauthenticated
		r.By = known.who()
		r.Person = known.person
		r.caller = "oidc:" + known.Subject
	case r.token != nil:
		r.tenant = strconv.FormatUint(uint64(s.policy().Tenant(r.token).ID), 10)
		r.caller = r.token.Identity() + " " + r.Certificate
	case r.Certificate != "":
		r.By = "certificate " + s.key.Name
		r.tenant = "certificates"
		r.caller = r.Certificate
	default:
		host, _, _ := net.SplitHostPort(s.address)
		queue = &s.refusedUnauthenticated
		r.By = "unauthenticated"
		r.caller = cmp.Or(host, s.address)
	}

	if queue.add(r) {
		s.metrics.Suppressed.Inc()
	}
}

// RefuseHandshake records that a listener has refused a certificate. The certificate c is nil unless a trusted CA has
// signed it.
func (s *Service) RefuseHandshake(protocol, address string, c *x509.Certificate, why error) {
	caller := &Caller{core: s.core, key: keyOf(c), address: address, protocol: protocol}
	err := unauthenticated("%v", why)
	if caller.checkKey() != nil {
		err = caller.checkKey()
	}
	s.countRefusal(err)
	caller.noteRefusal("Handshake", err)
}

// RecordRefusals writes refused calls to the audit log until ctx ends.
func (s *Service) RecordRefusals(ctx context.Context) error {
	var writers sync.WaitGroup
	for _, q := range []*refusalQueue{&s.refusedKnown, &s.refusedUnauthenticated} {
		writers.Go(func() { s.writeRefusals(ctx, q) })
	}
	writers.Wait()
	return nil
}

func (s *core) writeRefusals(ctx context.Context, q *refusalQueue) {
	limit := rate.NewLimiter(rate.Every(refusalEvery), refusalBurst)
	var next *refusal // stays until it is written
	for wait.Sleep(ctx, refusalPoll) {
		for n := q.len(); (next != nil || n > 0) && limit.Allow(); {
			if next == nil {
				next = q.take()
				n--
			}
			if s.writeRefusal(ctx, next) != nil {
				break
			}
			next = nil
		}
	}

	lost := q.len()
	if next != nil {
		lost++
	}
	if lost > 0 {
		s.log.Info("the audit log lacks the last refused calls, because the node is stopping", "records", lost)
	}
}

func (s *core) writeRefusal(ctx context.Context, r *refusal) error {
	if r.ID == "" { // a repeated record keeps its ID
		r.ID = rand.Text()
		r.Node = string(s.replica.ID())
		r.Refused = true
		r.Time = r.Time.UTC()
		if r.token != nil && r.caller == "" {
			r.token = s.policy().Tenant(r.token)
		}
		if r.token != nil {
			r.Tokens = auditTokens(s.policy(), r.token)
		}
	}

	ctx, cancel := context.WithTimeout(ctx, auditTimeout)
	defer cancel()
	return s.asNode().record(ctx, r.auditRecord)
}

// excerpt returns what a log may keep of a text that a caller has chosen: its beginning, without secrets.
func excerpt(text string) string {
	text = text[:min(len(text), 4<<10)] // this bounds the work
	return shorten(secretLike.ReplaceAllString(text, "[secret]"), refusalTextBytes)
}

// shorten limits a text to about n bytes as JSON.
func shorten(text string, n int) string {
	for i, r := range text {
		if n -= len(fmt.Sprintf("%+q", string(r))) - len(`""`); n < 0 {
			return text[:i] + "…"
		}
	}
	return text
}
