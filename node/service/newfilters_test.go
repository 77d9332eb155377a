package service

import (
	"context"
	"strconv"
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"
)

// usesOfFilter returns the outcome of each call that takes a new filter.
func usesOfFilter(ctx context.Context, s *Caller, name, filter string) map[string]error {
	filters := []string{filter}
	policy := &api.RetentionPolicy{Filter: filter, MaxBytes: 1 << 30}
	read := &api.SubscribeRequest{Filters: filters, UntilTip: true}
	token := func(name string, r *api.Rights) error {
		return errorOf(CreateToken.Do(ctx, s, &api.CreateTokenRequest{Name: name, Rights: r}))
	}
	return map[string]error{
		"group":           errorOf(CreateGroup.Do(ctx, s, &api.GroupConfig{Name: "g/" + name, Filters: filters})),
		"seek":            errorOf(SeekGroup.Do(ctx, s, &api.SeekGroupRequest{Name: "g/" + name, Filters: filters})),
		"policy preview":  errorOf(PreviewRetention.Do(ctx, s, &api.PreviewRetentionRequest{Policy: policy})),
		"policy":          errorOf(SetRetention.Do(ctx, s, &api.SetRetentionRequest{Policy: policy})),
		"quota":           errorOf(SetQuota.Do(ctx, s, &api.Quota{Subtree: filter, Topics: 9})),
		"token publish":   token(name+"-p", &api.Rights{Publish: filters}),
		"token subscribe": token(name+"-s", &api.Rights{Subscribe: filters}),
		"token admin":     token(name+"-a", adminOf(filter)),
		"new subscribe":   Subscribe.Do(ctx, s, read, func(*api.Frame) error { return nil }),
		"new read":        Read.Do(ctx, s, read, func(*api.ReadResponse) error { return nil }),
	}
}

func TestNewFiltersAreComposed(t *testing.T) {
	r := newRig(t, true)
	ctx := t.Context()
	old, unused := "old/"+decomposed+"/**", "new/"+decomposed+"/**"
	r.storeUnchecked("old/"+decomposed+"/a", "new/"+composed+"/a")
	refused := func(err error) bool { return kindOf(err) == Invalid && strings.Contains(err.Error(), "NFC") }

	for i, filter := range []string{unused, "old/" + mixed + "/**", "\u212a/**"} {
		for use, err := range usesOfFilter(ctx, r.root, "bad"+strconv.Itoa(i), filter) {
			if !refused(err) {
				t.Errorf("%s with %+q: %v", use, filter, err)
			}
		}
	}
	for name, filter := range map[string]string{"old": old, "empty": "empty/" + composed + "/**"} {
		for use, err := range usesOfFilter(ctx, r.root, name, filter) {
			if err != nil {
				t.Errorf("%s with %+q: %v", use, filter, err)
			}
		}
	}

	stranger := r.token(r.root, "stranger", adminOf("g/**"))
	for _, filter := range []string{old, unused} {
		for use, err := range usesOfFilter(ctx, stranger, "other", filter) {
			if kindOf(err) != Denied {
				t.Errorf("%s with %+q, without the right: %v", use, filter, err)
			}
		}
	}

	// What exists outlives the topic.
	r.remove(old, false)
	for use, err := range usesOfFilter(ctx, r.root, "old", old) {
		isNew := strings.HasPrefix(use, "token") || strings.HasPrefix(use, "new")
		if (isNew && !refused(err)) || (!isNew && err != nil) {
			t.Errorf("%s after the deletion: %v", use, err)
		}
	}
	must.Get(r.drain(&api.SubscribeRequest{
		Filters: []string{old}, UntilTip: true, Start: &api.SubscribeRequest_AfterSeq{AfterSeq: 1},
	}))
	must.Get(SetRetention.Do(ctx, r.root, &api.SetRetentionRequest{Policy: &api.RetentionPolicy{Filter: old}}))
	must.Get(SetQuota.Do(ctx, r.root, &api.Quota{Subtree: old, Remove: []string{"topics"}}))
}

func TestDeletionNamesLookalikes(t *testing.T) {
	r := newRig(t, true)
	warnings := func(s *Caller, filter string, erase bool) []string {
		due := must.Get(PreviewDeletion.Do(t.Context(), s, &api.PreviewDeletionRequest{Filter: filter, Erase: erase}))
		done := must.Get(Delete.Do(t.Context(), s, &api.DeleteRequest{Filter: filter, Erase: erase}))
		return []string{due.GetWarning(), done.GetWarning()}
	}
	tenant := r.token(r.root, "tenant", adminOf("z/Bob/**"))
	r.storeUnchecked("z/Bobby /d", "z/B ob/d", "y/Bob\u200b/d", "z/\u200b/d")

	for i, other := range []string{"Bob\u200b", "\u200eBob", "Bob\u00a0", "Bob\ufe0f", "Bo\u00adb", "Bob ", " Bob"} {
		for _, pair := range [][2]string{{"Bob", other}, {other, "Bob"}} {
			filter, left := "z/"+pair[0]+"/**", "z/"+pair[1]+"/d"
			r.storeUnchecked("z/"+pair[0]+"/d", left)
			for _, w := range warnings(r.root, filter, i%2 == 0) {
				if !strings.Contains(w, "readable: "+strconv.QuoteToASCII(left)+". ") || r.State().LastSeqOf(left) == 0 {
					t.Errorf("%+q, which must leave %+q: %s", filter, left, w)
				}
			}
		}

		r.storeUnchecked("z/" + other + "/d")
		if w := strings.Join(warnings(tenant, "z/Bob/**", false), ""); w != "" {
			t.Errorf("a token without the right is told: %s", w)
		}
		r.remove("z/"+other+"/d", false)
	}
}
