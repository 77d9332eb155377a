package service

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/disk"
	"chorale/internal/must"
	"chorale/node/service/servicetest"
)

// emergencyCalls are the calls that write to the log, and that an operator can make on full disks.
var emergencyCalls = []string{
	"SetRetention", "Delete", "BeginErasures", "CheckObjects",
	"RevokeToken", "RotateToken", "RenewToken", "SetQuota", "RevokeCertificates", "ReinstateCertificate",
	"ReadState", "RecordBackup",
	"ChangeMember", "TransferLeadership", "Drain",
}

// TestOnlyEmergencyCallsUseTheDiskReserve makes every call with every kind of token while the disk is nearly full.
func TestOnlyEmergencyCallsUseTheDiskReserve(t *testing.T) {
	t.Parallel()
	var free atomic.Int64
	free.Store(50 << 20)
	r := newRigOn(t, servicetest.WithSpace(t, func() (disk.Space, error) {
		return disk.Space{Free: free.Load(), Total: 100 << 20}, nil
	}))
	r.service.options.ElectionTimeout = time.Millisecond // a refused audit record is retried for a multiple of this

	callers := map[rune]*Caller{}
	for _, letter := range "oapsr" {
		callers[letter] = r.with(must.Get(CreateToken.Do(t.Context(), r.root, servicetest.Tokens()[letter])))
	}
	r.Publish("", "a/x")

	free.Store(8 << 20)
	r.Until("the disk is nearly full", func() bool { return r.CommitBarrier(t.Context()) != nil })

	// call returns the kind of the error, and the number of entries that the call has written.
	call := func(s *Caller, name, request string) (Kind, uint64) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		before := r.Raft().CommitIndex()
		kind := tryWith(ctx, s, name, request)
		return kind, r.Raft().CommitIndex() - before
	}

	names := append(slices.Collect(maps.Keys(methods)), "Publish")
	names = slices.DeleteFunc(names, func(name string) bool { return name == GetMetrics.name }) // its request isn't JSON
	for letter, s := range callers {
		for _, name := range names {
			if s.token.Operates() && slices.Contains(emergencyCalls, name) {
				continue
			}
			if _, entries := call(s, name, ""); entries != 0 {
				t.Errorf("%s by %c wrote %d entries", name, letter, entries)
			}
		}

		before := r.Raft().CommitIndex()
		must.Get(SignIn.Do(t.Context(), s, &SignInRequest{}))
		must.Equal(t, r.Raft().CommitIndex(), before)
	}

	untilNow := `{"filters":["a/**"],"until":{"time":"` + time.Now().UTC().Format(time.RFC3339Nano) + `"}}`
	if kind, entries := call(callers['s'], "Read", untilNow); kind != Unavailable || entries != 0 {
		t.Errorf("a read until now: got %q and %d entries, want a refusal and none", kind, entries)
	}

	records := len(r.auditLog())
	must.Get(RevokeToken.Do(t.Context(), callers['o'], &api.TokenName{Name: "p"}))
	must.Equal(t, len(r.auditLog()), records+2)

	for _, name := range emergencyCalls {
		if kind, entries := call(callers['o'], name, ""); kind == Unavailable || entries == 0 {
			t.Errorf("%s by an operator: got %q and %d entries", name, kind, entries)
		}
	}
}
