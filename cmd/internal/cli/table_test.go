package cli

import (
	"fmt"
	"strings"
	"testing"
)

func TestRowIsOneLine(t *testing.T) {
	for row, want := range map[string]string{
		long(95) + "\t10 MiB":             long(95) + "  10 MiB",
		"a\t" + long(60) + " " + long(60): "a  " + long(60) + " " + long(60),
		"a\t\t":                           "a",
	} {
		var got strings.Builder
		table := Table(&got)
		fmt.Fprintln(table, row)
		if err := table.Flush(); err != nil || got.String() != want+"\n" {
			t.Errorf("%v, got\n%swant\n%s", err, &got, want)
		}
	}
}
