package machine

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestCatalogKeepsVersions(t *testing.T) {
	var list catalog
	for i, version := range strings.Fields("a a b b b c a d d d") {
		list = list.with(manifest{Version: version, Seq: uint64(i + 1), Shelf: list.shelfFor(version)}, 0)
	}
	var got []string
	for _, m := range list.Snapshots {
		got = append(got, fmt.Sprint(m.Version, m.Seq, " on ", m.Shelf))
	}
	if want := []string{"d10 on 1", "d9 on 1", "a7 on 0", "c6 on 2"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
