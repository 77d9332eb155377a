package messagefile

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chorale/internal/must"
)

func TestPartitionColumnsAreNotLostSilently(t *testing.T) {
	root := t.TempDir()
	part := must.Get(io.ReadAll(parquetOf(t, struct{ Topic, Payload, Shop string }{})))
	for name, content := range map[string][]byte{
		"it's[1].parquet/year=2026/shop=a/day=7/0.parquet": part,
		"sales/shop=a/0.parquet":                           part,
		"sales/time=1/0.parquet":                           part,
		"run=1/out/0.parquet":                              part,
		"run=1/0.csv":                                      []byte("topic,payload\n"),
		"run=1/day=2/0.json":                               []byte("{}\n"),
	} {
		must.OK(t, os.MkdirAll(filepath.Dir(filepath.Join(root, name)), 0o700))
		must.OK(t, os.WriteFile(filepath.Join(root, name), content, 0o600))
	}
	must.OK(t, os.Symlink(root+"/sales/time=1", root+"/link"))
	t.Chdir(root + "/it's[1].parquet/year=2026/shop=a/day=7")

	records := Options{Topic: &Template{}}
	merge := `COPY (FROM read_parquet('` + root + `/it''s[[]1].parquet/**/*.parquet', hive_partitioning = true, ` +
		`hive_types_autocast = false, union_by_name = true)) TO '` + root + `/it''s[1]-merged.parquet';`
	noted := func(names string) string {
		return "^The import doesn't take these columns from the path: " + names + "."
	}
	for _, c := range []struct {
		path    string
		options Options
		want    string
	}{
		{"../../..", Options{}, merge},
		{"..", Options{}, `TO '` + root + `/it''s[1]-merged.parquet';`},
		{"0.parquet", records, merge},
		{"0.parquet", records, `only in its path: "year" "day".`},
		{"0.parquet", Options{}, noted(`"year" "day"`)},
		{root + "/sales/time=1/0.parquet", Options{}, noted(`"time"`)},
		{root + "/link/0.parquet", records, `only in its path: "time".`},
		{root + "/sales/shop=a/0.parquet", records, "^|<nil>"},
		{root + "/run=1/out/0.parquet", records, "^|<nil>"},
		{root + "/run=1/0.csv", records, noted(`"run"`)},
		{root + "/run=1/day=2/0.json", Options{}, noted(`"run" "day"`)},
	} {
		note, err := CheckPath(c.path, c.options)
		if got := fmt.Sprintf("^%s|%v", note, err); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %s, want %s", c.path, got, c.want)
		}
	}
}
