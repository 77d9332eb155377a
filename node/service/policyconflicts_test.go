package service

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/internal/retention"
	"chorale/node/status"
	"chorale/raftfsm"
)

// TestWiderPolicies sets a wide and a narrow policy in both orders. If they conflict, the second must be refused, in a
// preview too, and must not be stored.
func TestWiderPolicies(t *testing.T) {
	t.Parallel()
	type policy = api.RetentionPolicy
	r := newRig(t, true)
	set := func(p *policy) error {
		_, err := SetRetention.Do(t.Context(), r.root, &api.SetRetentionRequest{Policy: p})
		return err
	}
	list := func() []*policy {
		return must.Get(GetRetention.Do(t.Context(), r.root, &api.GetRetentionRequest{})).Policies
	}

	const lastValues, pushedOut, gib = "even the last messages of ", "push out all messages of ", 1 << 30
	day, year := api.Duration(24*time.Hour), api.Duration(365*24*time.Hour)
	for _, c := range []struct {
		wide, narrow *policy
		refusal      string // it is followed by the narrow filter; empty if both are accepted
		limited      bool   // the listing says that the wide one can delete more
	}{
		{&policy{Filter: "**", MaxAge: day}, &policy{Filter: "a/**", MaxAge: year}, "limit on age for ", false},
		{&policy{Filter: "**", MaxAge: day}, &policy{Filter: "_audit", MaxAge: year}, "limit on age for ", false},
		{&policy{Filter: "a/**", MaxBytes: gib}, &policy{Filter: "a/b", MaxBytes: gib + 1}, "limit on size for ", false},
		{&policy{Filter: "a/**", KeepLast: 1}, &policy{Filter: "a", KeepLast: 2}, "messages per topic for ", false},
		{&policy{Filter: "**", MaxAge: day}, &policy{Filter: "a/b/**", KeepLast: 1}, lastValues, false},
		{&policy{Filter: "**", MaxBytes: gib}, &policy{Filter: "a/b/**", KeepLast: 1}, pushedOut, false},
		{&policy{Filter: "**", MaxBytes: gib}, &policy{Filter: "a/**", MaxAge: year}, pushedOut, false},
		{&policy{Filter: "**", MaxBytes: gib}, &policy{Filter: "_audit", MaxAge: year}, pushedOut, false},
		{&policy{Filter: "**", MaxBytes: gib}, &policy{Filter: "a/**", MaxBytes: 2 * gib}, "limit on size for ", false},
		{&policy{Filter: "a/**", MaxBytes: gib}, &policy{Filter: "a", MaxAge: day}, pushedOut, false},
		{&policy{Filter: "a/**", MaxBytes: gib}, &policy{Filter: "a/b", MaxAge: year, MaxBytes: gib / 2}, pushedOut, false},
		{&policy{Filter: "a/**", MaxBytes: gib}, &policy{Filter: "a/b", KeepLast: 1, MaxBytes: gib / 2}, pushedOut, false},
		{&policy{Filter: "a/**", MaxAge: day}, &policy{Filter: "a/b", KeepLast: 1, MaxBytes: gib}, lastValues, false},
		{&policy{Filter: "a/**", KeepLast: 1}, &policy{Filter: "a/b/**", MaxAge: day}, "the topics of ", false},
		{&policy{Filter: "a/**", KeepLast: 1}, &policy{Filter: "a/b", MaxBytes: gib}, "the topics of ", false},

		{&policy{Filter: "a/**", KeepLast: 1}, &policy{Filter: "a/b", MaxAge: day, KeepLast: 1}, "", false},
		{&policy{Filter: "c/**", MaxAge: day}, &policy{Filter: "a/b", KeepLast: 1}, "", false},
		{&policy{Filter: "**", MaxAge: year}, &policy{Filter: "a/**", MaxAge: day}, "", false},
		{&policy{Filter: "**", MaxAge: day}, &policy{Filter: "a/**", MaxAge: day, KeepLast: 1}, "", false},
		{&policy{Filter: "**", MaxAge: day}, &policy{Filter: "a/**", MaxBytes: gib}, "", true},
		{&policy{Filter: "**", MaxBytes: gib}, &policy{Filter: "a/**", MaxBytes: gib / 2}, "", true},
		{&policy{Filter: "a/**", MaxBytes: gib}, &policy{Filter: "a/b", MaxAge: year, MaxBytes: gib}, "", true},
		{&policy{Filter: "a/**", MaxBytes: gib}, &policy{Filter: "a-b/**", MaxAge: year}, "", false},
	} {
		for _, order := range [][]*policy{{c.wide, c.narrow}, {c.narrow, c.wide}} {
			first, second := order[0], order[1]
			must.OK(t, set(first))
			_, previewErr := PreviewRetention.Do(t.Context(), r.root, &api.PreviewRetentionRequest{Policy: second})

			for _, err := range []error{previewErr, set(second)} {
				named := strings.Contains(fmt.Sprint(err), c.refusal+`"`+c.narrow.Filter+`"`)
				if (c.refusal == "" && err != nil) || (c.refusal != "" && !named) {
					t.Errorf("%v, and then %v: got %v", first, second, err)
				}
			}

			all := list()
			limited := slices.ContainsFunc(all, func(p *policy) bool { return slices.Contains(p.LimitedBy, c.wide.Filter) })
			if (len(all) == 2) != (c.refusal == "") || limited != c.limited {
				t.Errorf("%v, and then %v: the listing has %v", first, second, all)
			}

			must.OK(t, set(&policy{Filter: first.Filter}))
			must.OK(t, set(&policy{Filter: second.Filter}))
		}
	}

	// Of two conflicting policies that arrive together, one loses.
	for range 20 {
		var both sync.WaitGroup
		both.Go(func() { _ = set(&policy{Filter: "**", MaxAge: day}) })
		both.Go(func() { _ = set(&policy{Filter: "a/**", MaxAge: year}) })
		both.Wait()

		all := list()
		must.Equal(t, len(all), 1)
		must.OK(t, set(&policy{Filter: all[0].Filter}))
	}
}

// wantVerdicts checks how each of some changes is judged, if the cluster has the stored policies.
func wantVerdicts(t *testing.T, stored []retention.Rule, verdicts map[retention.Rule]string) {
	t.Helper()
	for change, want := range verdicts {
		got := "accepted"
		switch warning, err := judgeConflicts(change, stored); {
		case err != nil:
			got = "refused"
		case warning != nil:
			got = "warning"
		}
		if got != want {
			t.Errorf("%+v: got %s, want %s", change, got, want)
		}
	}
}

// TestStoredConflict begins with policies that version 0.1.0 has accepted.
func TestStoredConflict(t *testing.T) {
	type rule = retention.Rule
	wantVerdicts(t, []rule{{Filter: "a/**", Age: 10}, {Filter: "a/legal/**", Age: 100, Bytes: 100}}, map[rule]string{
		{Filter: "a/**", Age: 20}:            "warning",
		{Filter: "a/**", Age: 5}:             "warning",
		{Filter: "a/**", Age: 100}:           "accepted",
		{Filter: "a/**"}:                     "accepted",
		{Filter: "a/**", Age: 10, Bytes: 10}: "refused",
		{Filter: "**", Age: 50}:              "refused",
		{Filter: "a/legal/**", Age: 200}:     "refused",
		{Filter: "a/legal/**", Age: 10}:      "accepted",
		{Filter: "a/legal/**"}:               "accepted",
		{Filter: "b/**", Age: 200}:           "accepted",
	})

	wantVerdicts(t, []rule{{Filter: "a/**", Bytes: 50}, {Filter: "a/legal/**", Age: 100}}, map[rule]string{
		{Filter: "a/**", Bytes: 10}:                 "warning",
		{Filter: "a/legal/**", Age: 10}:             "warning",
		{Filter: "a/legal/**", Age: 100, Bytes: 50}: "accepted",
		{Filter: "a/legal/**", Age: 100, Bytes: 10}: "refused",
		{Filter: "a/legal/x", Bytes: 10}:            "accepted",
		{Filter: "a/other/**", Age: 100}:            "refused",
		{Filter: "**", Bytes: 1000}:                 "refused",
	})
}

// TestRepeatedSizeCanChange begins with a policy that repeats the lowest size limit above it.
func TestRepeatedSizeCanChange(t *testing.T) {
	type rule = retention.Rule
	stored := []rule{{Filter: "**", Bytes: 90}, {Filter: "a/**", Bytes: 50}, {Filter: "a/legal/**", Age: 9, Bytes: 50}}
	wantVerdicts(t, stored, map[rule]string{
		{Filter: "**", Bytes: 80}:                 "accepted",
		{Filter: "a/**", Bytes: 60}:               "warning",
		{Filter: "a/**", Bytes: 40}:               "refused",
		{Filter: "a/**"}:                          "warning",
		{Filter: "a/legal/**", Age: 9, Bytes: 40}: "warning",
		{Filter: "a/legal/**", Age: 9, Bytes: 60}: "refused",
		{Filter: "a/legal/**", Age: 9}:            "refused",
		{Filter: "a/legal/**", Age: 5, Bytes: 50}: "accepted",
	})

	// A policy that has only a size has never accepted that other topics push out what it is to keep.
	wantVerdicts(t, []rule{{Filter: "a/**", Bytes: 50}, {Filter: "a/legal/**", Bytes: 50}}, map[rule]string{
		{Filter: "a/legal/**", Bytes: 1}:              "accepted",
		{Filter: "a/legal/**", Age: 9, Bytes: 1}:      "refused",
		{Filter: "a/legal/**", KeepLast: 1, Bytes: 1}: "refused",
		{Filter: "a/legal/**", Age: 9, Bytes: 50}:     "accepted",
	})
}

// problem returns the text of a kind of problem in a caller's status, or "".
func (r *rig) problem(s *Caller, kind status.Kind) string {
	for _, p := range must.Get(GetStatus.Do(r.t.Context(), s, &api.GetStatusRequest{})).Problems {
		if p.Kind == string(kind) {
			return p.Text
		}
	}
	return ""
}

func TestStatusNamesConflicts(t *testing.T) {
	r := newRig(t, true)
	stranger := r.token(r.root, "stranger", adminOf("b/**"))
	store := func(rules ...retention.Rule) {
		must.OK(t, r.AsLeader().SetRules(t.Context(), raftfsm.SetRules{By: r.root.token.Credential(), Rules: rules}))
	}

	const year, gib = int64(365 * 24 * time.Hour), 1 << 30
	store(retention.Rule{Filter: "a/**", Bytes: gib}, retention.Rule{Filter: "a/x", Age: year},
		retention.Rule{Filter: "a/y/**", Age: year})
	text := r.problem(r.root, status.KindPolicyConflict)
	for _, filter := range []string{`"a/**"`, `"a/x"`, `"a/y/**"`} {
		if !strings.Contains(text, filter) {
			t.Errorf("the status doesn't name %s: %s", filter, text)
		}
	}
	must.Equal(t, r.problem(stranger, status.KindPolicyConflict), "")

	store(retention.Rule{Filter: "a/x", Age: year, Bytes: gib}, retention.Rule{Filter: "a/y/**"})
	must.Equal(t, r.problem(r.root, status.KindPolicyConflict), "")
}
