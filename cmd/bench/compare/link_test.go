package main

import (
	"testing"

	"chorale/internal/must"
)

func TestNetworkChangesOnlyInOwnNamespace(t *testing.T) {
	current, err := currentNamespace()
	must.OK(t, err)

	for outer, allowed := range map[string]bool{"": false, current: false, "net:[1]": true} {
		t.Setenv(outerNamespaceVariable, outer)
		if err := changeNetwork("true"); (err == nil) != allowed {
			t.Errorf("with the outer namespace %q: got the error %v", outer, err)
		}
	}
}
