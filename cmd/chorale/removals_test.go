package main

import (
	"strings"
	"testing"

	"chorale/client"
)

func TestInexactDeletionsArePrintedOnce(t *testing.T) {
	var out strings.Builder
	report := printDeleted(&out)
	for seq := range uint64(4 * mostReports) {
		report(client.Deletion{Seq: seq / 2, Filter: "a/**", Erased: true})
	}
	report(client.Deletion{Seq: 100, Filter: "a/b", Exact: true})
	if lines := strings.Split(strings.TrimSpace(out.String()), "\n"); len(lines) != mostReports+2 || lines[0] == lines[1] {
		t.Errorf("got:\n%s", &out)
	}
}
