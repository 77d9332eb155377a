package cli

import (
	"fmt"
	"strings"
	"testing"
)

func TestTableFolds(t *testing.T) {
	for row, want := range map[string]string{
		"ü\t" + long(97):                  "ü  " + long(97),
		long(95) + "\t10 MiB":             long(95) + "\n    10 MiB",
		"a\t" + long(60) + " " + long(60): "a  " + long(60) + "\n    " + long(60),
		"a\t" + long(120):                 "a\n    " + long(120),
		long(120):                         long(120),
	} {
		var got strings.Builder
		table := Table(&got)
		fmt.Fprintln(table, row)
		if err := table.Flush(); err != nil || got.String() != want+"\n" {
			t.Errorf("%v, got\n%swant\n%s", err, &got, want)
		}
	}
}
