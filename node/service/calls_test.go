package service

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"chorale/api"
	"chorale/internal/must"
	"chorale/node/replica"
	"chorale/node/service/servicetest"
	"chorale/raftfsm"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// showing returns the credentials of a connection with a verified certificate.
func showing(name string, dnsNames ...string) Credentials {
	cert := &x509.Certificate{Subject: pkix.Name{CommonName: name}, DNSNames: dnsNames}
	return Credentials{TLS: &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{cert}}}}
}

// securedRig starts a node that requires credentials, and returns those of the callers of servicetest.Rights.
func securedRig(t *testing.T) (*rig, map[rune]Credentials) {
	r := newRig(t, true)
	r.service.options.Plaintext = false
	r.service.options.IsNode = func(s *tls.ConnectionState) bool { return s.VerifiedChains[0][0].DNSNames != nil }
	all := map[rune]Credentials{'n': showing("node", api.NodeName), 'c': showing("c"), '0': {}, '4': showing("o")}
	for letter, q := range servicetest.Tokens() {
		secret := must.Get(CreateToken.Do(t.Context(), r.root, q)).Secret
		if letter == '1' {
			secret += "A"
		}
		if !q.Certificate {
			all[letter] = Credentials{Authorization: "Bearer " + secret}
		}
	}
	must.Get(RevokeToken.Do(t.Context(), r.root, &api.TokenName{Name: "2"}))
	return r, all
}

// try makes a call, and returns the kind of its error, or "" if there is a response.
func try(ctx context.Context, s *Caller, name string) Kind { return tryWith(ctx, s, name, "") }

// tryWith is like try, with a request in JSON. "" stands for that of servicetest.Rights.
func tryWith(ctx context.Context, s *Caller, name, request string) Kind {
	if name == "Publish" {
		p := &oneBatch{batch: servicetest.Batch("", "a/x")}
		err := Publish.Do(ctx, s, p)
		if p.result.GetError().GetKind() == api.PublishError_DENIED {
			return Denied
		}
		return kindOf(err)
	}
	receive := receiving(cmp.Or(request, servicetest.Rights[name].Request, "{}"))
	enough := &Error{}
	var ofLoad Kind // a refused load doesn't end its call
	err := Lookup(name).Serve(ctx, s, receive, func(response any) error {
		if r, ok := response.(*api.LoadManyResponse); ok {
			ofLoad = Kind(r.Results[0].Error.GetCode())
		}
		return enough
	})
	return cmp.Or(ofLoad, kindOf(err))
}

// receiving returns a function for Method.Serve that receives a request, which is given in JSON.
func receiving(request string) func(any) error {
	return func(q any) error { return protojson.Unmarshal([]byte(request), q.(proto.Message)) }
}

// TestWhoMayDoWhat makes every call as every caller. Each is authenticated for a call that all tokens may make, so the
// other calls must do their own checks.
func TestWhoMayDoWhat(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	t.Parallel()
	r, callers := securedRig(t)
	names := append(slices.Collect(maps.Keys(methods)), "Publish")
	for _, name := range slices.DeleteFunc(names, func(name string) bool { return name == GetMetrics.name }) {
		row := servicetest.Rights[name] // a missing row allows nobody, so the node's call fails the test
		for _, letter := range servicetest.Callers {
			s, err := r.service.Authenticate(t.Context(), callers[letter], GetStatus)
			got := kindOf(err)
			if err == nil {
				got = try(t.Context(), s, name)
			}
			ok := got == Denied
			if strings.ContainsRune(row.Allowed, letter) {
				ok = !ok && got != Unauthenticated && got != Internal && got != Unavailable
			} else if strings.ContainsRune(servicetest.Unauthenticated, letter) {
				ok = got == Unauthenticated
			}
			if !ok {
				t.Errorf("%s by %c: got %q", name, letter, got)
			}
		}
	}
	log := string(bytes.Join(r.auditLog(), nil))
	for name, row := range servicetest.Rights {
		if got := strings.Contains(log, fmt.Sprintf(`"%s","by":"token o"`, name)); got != row.Audited {
			t.Errorf("%s is in the audit log: %v", name, got)
		}
	}
}

// TestCallsNeedAValidCaller checks callers that an adapter has made up, and one that has outlived its token.
func TestCallsNeedAValidCaller(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	revoked := r.token(r.root, "revoked", adminOf("**"))
	must.Get(RevokeToken.Do(t.Context(), r.root, &api.TokenName{Name: "revoked"}))
	for what, s := range map[string]*Caller{"nil": nil, "zero": {}, "revoked": revoked} {
		for name := range servicetest.Rights {
			if got := try(t.Context(), s, name); got != Unauthenticated {
				t.Errorf("%s with a %s session: got %q", name, what, got)
			}
		}
		if err := Profile.Do(t.Context(), s, nil); kindOf(err) != Unauthenticated {
			t.Errorf("a profile with a %s session: got %v", what, err)
		}
	}
}

// TestOnlyNodesActForOthers checks the credentials that are for calls between nodes.
func TestOnlyNodesActForOthers(t *testing.T) {
	t.Parallel()
	r, callers := securedRig(t)
	operator := must.Get(r.service.Authenticate(t.Context(), callers['o'], GetStatus)).token.Credential()
	for letter, want := range map[rune]string{'n': "token o true", 'p': "token p false", 'c': "token c false"} {
		c := callers[letter]
		c.Forwarded, c.OnBehalf = true, operator.Encode()
		s := must.Get(r.service.Authenticate(t.Context(), c, GetStatus))
		if got := fmt.Sprint(s.who, " ", s.forwarded); got != want {
			t.Errorf("caller %c: got %s, want %s", letter, got, want)
		}
	}
	unverified := &tls.ConnectionState{PeerCertificates: callers['n'].TLS.VerifiedChains[0]}
	_, err := r.service.Authenticate(t.Context(), Credentials{TLS: unverified, OnBehalf: operator.Encode()}, GetStatus)
	if kindOf(err) != Unauthenticated {
		t.Errorf("an unverified certificate: got %v", err)
	}
}

// TestDamagedTokens checks that a caller with a damaged or revoked token is refused, even if its certificate or the
// node's options would let it in without any token.
func TestDamagedTokens(t *testing.T) {
	t.Parallel()
	r, callers := securedRig(t)
	r.service.options.AllowAnonymous = true
	expect := func(c Credentials, token, want string) {
		c.Authorization = "Bearer " + token
		got := "refused"
		if s, err := r.service.Authenticate(t.Context(), c, GetCaller); kindOf(err) != Unauthenticated {
			got = must.Get(s, err).who
		}
		if got != want {
			t.Errorf("%q: got %s, want %s", token, got, want)
		}
	}

	secret := strings.TrimPrefix(callers['p'].Authorization, "Bearer ")
	expect(callers['0'], secret, "token p")
	expect(callers['c'], secret, "token p")

	revoked, _ := newSecret()
	wrong := []string{
		revoked, secret[:20], secret[len(secretPrefix):], strings.ToUpper(secret), `"` + secret + `"`, secret + "\n",
		"Bearer " + secret, "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOi",
	}
	for i := range secret {
		wrong = append(wrong, secret[:i]+secret[i+1:], secret[:i]+"?"+secret[i+1:])
	}

	var attempts sync.WaitGroup // each waits for the newest tokens
	for _, token := range wrong {
		attempts.Go(func() { expect(callers['0'], token, "refused") })
		attempts.Go(func() { expect(callers['c'], token, "refused") })
	}
	attempts.Wait()
}

func TestOtherClusterGetsNoCaller(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	for _, call := range []Call{Send, Read, Publish} {
		_, err := r.service.Authenticate(t.Context(), Credentials{Clusters: []string{"other"}}, call)
		if e, ok := errors.AsType[*Error](err); !ok || e.Reason != "OTHER_CLUSTER" {
			t.Errorf("%s: %v", call.rules().name, err)
		}
	}
}

// TestCallDuringElection checks that a call is repeated while there is no leader, but not if it may have had an effect,
// or doesn't need the leader.
func TestCallDuringElection(t *testing.T) {
	r := newRig(t, false)
	for _, c := range []struct {
		first    error
		traits   traits
		repeated bool
	}{
		{replica.ErrNotLeader, onLeader, true},
		{replica.ErrUnknown, onLeader, false},
		{replica.ErrNotLeader, 0, false},
	} {
		results := []error{c.first, nil}
		call := Unary[int, int]{rule{"Test", users, c.traits}, func(*Caller, context.Context, *int) (*int, error) {
			err := results[0]
			results = results[1:]
			return nil, err
		}}
		if _, err := call.Do(t.Context(), r.root, nil); (err == nil) != c.repeated {
			t.Errorf("after %q: got %v", c.first, err)
		}
	}
	if err := r.service.toError(replica.ErrNotLeader); !missedLeader(err) {
		t.Errorf("the answer of a former leader isn't recognized: %v", err)
	}
}

// TestCallsMatchTheAPI compares each call with the method of the same name. Adapters find calls by name, so the
// compiler can't see that a handler has the wrong types. Protobuf would decode such a request without an error.
func TestCallsMatchTheAPI(t *testing.T) {
	declared := map[string]protoreflect.MethodDescriptor{}
	for file := range filesOfAPI {
		for i := range file.Services().Len() {
			list := file.Services().Get(i).Methods()
			for j := range list.Len() {
				m := list.Get(j)
				if other := declared[string(m.Name())]; other != nil {
					t.Errorf("%s and %s would share one call: rename one of them", m.FullName(), other.FullName())
				}
				declared[string(m.Name())] = m
			}
		}
	}
	for name, call := range methods {
		m := declared[name]
		if m == nil {
			if call.rules().has(onLeader) {
				t.Errorf("%s can't be forwarded, because it has no method in package api", name)
			}
			continue
		}
		if call == LoadMany { // it has no handler whose types reflection could see
			continue
		}
		handler := reflect.ValueOf(call).Elem().FieldByName("handle").Type()
		request, response := handler.In(2), handler.Out(0)
		streams := handler.NumOut() == 1
		if streams {
			response = handler.In(3).In(0)
		}
		if response == reflect.TypeFor[*api.Frame]() { // the codec encodes it as a SubscribeResponse
			response = reflect.TypeFor[*api.SubscribeResponse]()
		}
		const signature = "(%s) returns (%s), streaming: %v"
		got := fmt.Sprintf(signature, request.Elem().Name(), response.Elem().Name(), streams)
		want := fmt.Sprintf(signature, m.Input().Name(), m.Output().Name(), m.IsStreamingServer())
		if got != want {
			t.Errorf("the handler of %s has %s; want %s", name, got, want)
		}
		if streams && call.rules().has(onLeader) {
			t.Errorf("%s has the trait onLeader, but only a unary call can be forwarded", name)
		}
	}
	for name := range declared {
		if methods[name] == nil && name != Publish.name {
			t.Errorf("%s has no row in calls.go", name)
		}
	}
}

// filesOfAPI ranges over the .proto files of package api.
func filesOfAPI(yield func(protoreflect.FileDescriptor) bool) {
	protoregistry.GlobalFiles.RangeFilesByPackage("chorale.v1", yield)
}

func TestCallCannotBeReplaced(t *testing.T) {
	defer func() {
		if recover() == nil || Lookup("ReadFile") != Method(ReadFile) {
			t.Error("a second call has taken the name ReadFile")
		}
	}()
	streaming("ReadFile", users, 0, (*Caller).fetchFile)
}

// TestLeaderChecksThePublisher submits batches as a follower does that hasn't heard of a change of their token yet.
func TestLeaderChecksThePublisher(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	submit := func(by *Caller) error {
		result := make(chan error, 1)
		r.Replica.Submit(t.Context(), new(by.token.Credential()), servicetest.Batch("x", "a"),
			func(_ []raftfsm.Outcome, err error) { result <- err })
		return <-result
	}
	old := r.token(r.root, "writer", adminOf("a"))
	must.OK(t, submit(old))

	rotated := r.with(must.Get(RotateToken.Do(t.Context(), r.root, &api.TokenName{Name: "writer"})))
	must.Fail(t, submit(old), replica.ErrUnavailable)
	must.OK(t, submit(rotated))

	must.Get(RevokeToken.Do(t.Context(), r.root, &api.TokenName{Name: "writer"}))
	must.Fail(t, submit(rotated), replica.ErrUnavailable)
}
