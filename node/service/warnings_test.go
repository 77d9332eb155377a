package service

import (
	"slices"
	"strings"
	"testing"
	"time"

	"chorale/api"
	"chorale/internal/must"
	"chorale/segments"
)

// TestWiderPolicies sets a wide and a narrow policy in both orders. The warning and the listing must show what the wide
// one does to the narrow one, also if there is something else to warn about.
func TestWiderPolicies(t *testing.T) {
	t.Parallel()
	r := newRig(t, true)
	set := func(p *api.RetentionPolicy) string {
		return must.Get(SetRetention.Do(t.Context(), r.root, &api.SetRetentionRequest{Policy: p})).GetWarning()
	}

	type policy = api.RetentionPolicy
	const lastValues, noEffect = "even the last messages of ", "limit on age for "
	day, year := api.Duration(24*time.Hour), api.Duration(365*24*time.Hour)
	set(&policy{Filter: "a/archive/**", MaxAge: year}) // each wider age limit also overrides this one

	for _, c := range []struct {
		wide, narrow *policy
		warning      string // it is followed by the narrow filter; empty if the wide policy doesn't apply
	}{
		{&policy{Filter: "**", MaxAge: day}, &policy{Filter: "a/b/**", KeepLast: 1}, lastValues},
		{&policy{Filter: "**", MaxBytes: 1 << 30}, &policy{Filter: "a/b/**", KeepLast: 1}, lastValues},
		{&policy{Filter: "a/**", MaxAge: day}, &policy{Filter: "a/b", KeepLast: 1}, lastValues},
		{&policy{Filter: "a/**", MaxBytes: 1 << 30}, &policy{Filter: "a/b", KeepLast: 1}, lastValues},
		{&policy{Filter: "c/**", MaxAge: day}, &policy{Filter: "a/b", KeepLast: 1}, ""},
		{&policy{Filter: "**", MaxAge: day}, &policy{Filter: "_audit", MaxAge: year}, noEffect},
	} {
		for _, order := range [][]*policy{{c.wide, c.narrow}, {c.narrow, c.wide}} {
			first, second := order[0], order[1]
			applies := c.warning != ""

			set(first)
			got := set(second)
			if applies && !strings.Contains(got, c.warning+`"`+c.narrow.Filter+`"`) {
				t.Errorf("%v, and then %v: got the warning %q", first, second, got)
			}
			if !applies && strings.Contains(got, "also applies") && strings.Contains(got, c.narrow.Filter) {
				t.Errorf("%v, and then %v: got the false warning %q", first, second, got)
			}
			if isUnused := strings.HasPrefix(second.Filter, "a/"); isUnused && !strings.Contains(got, "no topic matches") {
				t.Errorf("%v, and then %v: %q doesn't say that no topic matches", first, second, got)
			}

			all := must.Get(GetRetention.Do(t.Context(), r.root, &api.GetRetentionRequest{})).Policies
			listed := all[slices.IndexFunc(all, func(p *policy) bool { return p.Filter == c.narrow.Filter })]
			wrongAge := applies && listed.EffectiveMaxAge.AsDuration() != c.wide.MaxAge.AsDuration()
			if slices.Contains(listed.LimitedBy, c.wide.Filter) != applies || wrongAge {
				t.Errorf("%v, and then %v: the listing has %v", first, second, listed)
			}

			set(&policy{Filter: first.Filter})
			set(&policy{Filter: second.Filter})
		}
	}
}

func TestLimitThatFreesNothing(t *testing.T) {
	const mib = 1 << 20
	files := []segments.FileMeta{{First: 1, Bytes: 20 * mib}, {First: 1, Bytes: 30 * mib}, {First: 9, Bytes: 100 * mib}}
	for limit, warns := range map[int64]bool{0: false, 100: false, 101: true, 149: true, 150: false} {
		got := oldestRunWarning(files, limit*mib)
		if (got != nil) != warns || (warns && !strings.HasSuffix(*got, "at most 100MiB")) {
			t.Errorf("a limit of %d MiB: got %v", limit, got)
		}
	}
}
