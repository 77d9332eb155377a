package format

import (
	"fmt"
	"math"
	"path"
	"regexp"
	"strconv"
	"strings"

	"chorale/internal/disk"
)

// This file defines the names in the directory of data files. At its start, a node uses them to tell data files from
// unfinished ones, which it deletes, and from the files of others, which it leaves alone.

// QuarantinedSuffix is appended to the name of a damaged data file.
const QuarantinedSuffix = ".quarantined"

var (
	dataName       = regexp.MustCompile(`^([0-9]{20})-([0-9]{20})-[0-9a-f]{16}\.seg$`)
	unfinishedName = regexp.MustCompile(`^[0-9]{20}-[0-9]{20}[-.].*\` + disk.TempSuffix + `$`)
)

// FileName returns the name of a data file: its range of seqs and the first 16 hex digits of its SHA-256.
// The leading zeros make names sort by seq. The hash tells apart files with the same seqs, such as the stores of a run.
func FileName(first, last uint64, hash string) string {
	return fmt.Sprintf("%020d-%020d-%.16s.seg", first, last, hash)
}

// RangeOf returns the range of seqs in the name of a data file, and false for other names.
func RangeOf(name string) (first, last uint64, ok bool) {
	m := dataName.FindStringSubmatch(name)
	if m == nil {
		return 0, 0, false
	}

	first, errFirst := strconv.ParseUint(m[1], 10, 64)
	last, errLast := strconv.ParseUint(m[2], 10, 64)
	if errFirst != nil || errLast != nil { // larger than any seq
		return math.MaxUint64, math.MaxUint64, true
	}
	return first, last, true
}

// IsUnfinished reports whether this is the temporary name that a data file has while it is being written.
func IsUnfinished(name string) bool { return unfinishedName.MatchString(name) }

// IsOurs reports whether this is the name of a data file, including quarantined and unfinished files.
// An erasure must look at all of these, because each can have erased messages.
func IsOurs(name string) bool {
	_, _, data := RangeOf(strings.TrimSuffix(path.Base(name), QuarantinedSuffix))
	return data || IsUnfinished(name)
}
