package messagefile

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"chorale/internal/human"
)

// Spark and others write a table as a folder of files. The values of a partition column are only in the paths, as in
// orders/region=eu/part-0.parquet.

// CheckPath refuses a folder, and Parquet records that would lose the partition columns in their path. For other
// files, it returns a note instead: messages have no place for most columns, and text often has them itself.
// It leaves all other errors to whoever reads the file.
func CheckPath(path string, o Options) (note string, _ error) {
	info, err := os.Stat(path)
	if err != nil || path == "-" {
		return "", nil
	}
	absolute, err := filepath.Abs(path)
	if err != nil {
		return "", err
	}
	if target, err := filepath.EvalSymlinks(absolute); err == nil && !strings.Contains(absolute, "=") {
		absolute = target // a link can hide the partition columns
	}
	if info.IsDir() {
		return "", fmt.Errorf("this is a folder, but an import reads one file. %s", adviseMerge(absolute))
	}

	dataset, missing := partitionColumns(filepath.Dir(absolute))
	if len(missing) == 0 || !info.Mode().IsRegular() {
		return "", nil
	}
	names, isParquet := parquetColumns(path, info.Size())
	missing = slices.DeleteFunc(missing, func(name string) bool { return find(names, name) >= 0 })
	switch {
	case len(missing) == 0:
		return "", nil
	case !isParquet || o.Topic == nil:
		return fmt.Sprintf("The import doesn't take these columns from the path: %s. If you need them, and the file "+
			"lacks them, let Spark or DuckDB write the folder as one file.", list(missing)), nil
	}
	return "", fmt.Errorf("this part of a folder lacks the columns that are only in its path: %s. "+
		"To leave them out, import from stdin, with - < %s. %s", list(missing), human.Word(path), adviseMerge(dataset))
}

// partitionColumns returns the names in the last levels of a path that have the form name=value, and the folder
// above those levels.
func partitionColumns(folder string) (dataset string, names []string) {
	for {
		name, _, ok := strings.Cut(filepath.Base(folder), "=")
		if !ok {
			return folder, names
		}
		folder, names = filepath.Dir(folder), slices.Insert(names, 0, name)
	}
}

// parquetColumns returns the names of a file's columns, if it is a Parquet file.
func parquetColumns(path string, size int64) (names []string, ok bool) {
	f, err := os.Open(path)
	if err != nil {
		return nil, false
	}
	defer f.Close()

	_, root, err := readFooter(io.NewSectionReader(f, 0, size))
	if err != nil {
		return nil, false
	}
	return root.names, true
}

// adviseMerge names the statement that copies a folder to a file beside it. The values in the paths stay text, so that
// 007 keeps its zeros.
func adviseMerge(folder string) string {
	dataset, _ := partitionColumns(folder) // the file mustn't become a part of it
	target := strings.TrimSuffix(dataset, ".parquet") + "-merged.parquet"
	parts := strings.NewReplacer("*", "[*]", "?", "[?]", "[", "[[]").Replace(folder) + "/**/*.parquet"
	quote := strings.NewReplacer("'", "''").Replace

	return fmt.Sprintf("To make one file of the folder's Parquet files, with all columns, run this in DuckDB:\n"+
		"COPY (FROM read_parquet('%s', hive_partitioning = true, hive_types_autocast = false, union_by_name = true)) "+
		"TO '%s';", quote(parts), quote(target))
}
