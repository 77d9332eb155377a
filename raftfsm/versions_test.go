package raftfsm

import (
	"fmt"
	"testing"
)

// TestForgottenPolicyVersion checks that a late change is still refused after many changes of other filters.
func TestForgottenPolicyVersion(t *testing.T) {
	list := filterVersions{}.with([]string{"a"}, 10)
	for i := range uint64(maxFilterVersions - 1) {
		list = append(list, filterVersion{filterHash(fmt.Sprint(i)), 11 + i})
	}
	list = list.with([]string{"b"}, 9000)
	late, recent := list.checkVersion("a", 9), list.checkVersion("a", 11)
	if len(list) != maxFilterVersions || late == nil || recent != nil {
		t.Errorf("%d versions; got %v for a late change, and %v for a recent one", len(list), late, recent)
	}
}
