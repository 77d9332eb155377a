package main

import (
	"strings"
	"testing"

	"chorale/api"
	"chorale/internal/must"
)

// TestListOfLastValues checks that the list doesn't promise each topic's last message once older ones have expired.
func TestListOfLastValues(t *testing.T) {
	for expiredBefore, want := range map[uint64]string{
		1:  "each topic's last, and all from seq 50",
		20: "each topic's last from seq 20, and all from seq 50",
		70: "from seq 70",
	} {
		var out strings.Builder
		must.OK(t, printRetention(&out, &api.GetRetentionResponse{Policies: []*api.RetentionPolicy{
			{Filter: "**", MaxBytes: 1, DeletedBefore: expiredBefore},
			{Filter: "a/**", KeepLast: 1, ReplacedBefore: 50, LimitedBy: []string{"**"}},
		}}))

		_, row, _ := strings.Cut(out.String(), "a/**")
		if !strings.Contains(row, "  "+want+"  ") {
			t.Errorf("want %q in:\n%s", want, &out)
		}
	}
}

// TestListOfRemovedPolicies checks that the list tells the removed policies from those in force, and explains them.
func TestListOfRemovedPolicies(t *testing.T) {
	kept := &api.GetRetentionResponse{
		Policies:   []*api.RetentionPolicy{{Filter: "a/**", MaxBytes: 1, DeletedBefore: 5}},
		TrimPoints: []*api.TrimPoint{{Filter: "a/**", Seq: 5}, {Filter: "b/**", Seq: 7}, {Filter: "c", Seq: 9, Version: 1}},
	}
	var out strings.Builder
	must.OK(t, printRetention(&out, kept))

	for text, want := range map[string]bool{
		"a/** (removed)": false, "b/** (removed)": true, "c (removed)": true, "A removed policy": true,
	} {
		if strings.Contains(out.String(), text) != want {
			t.Errorf("%q is in the list: %t, want %t:\n%s", text, !want, want, &out)
		}
	}
}
