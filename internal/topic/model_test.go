package topic

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// naiveMatch matches a filter level by level.
func naiveMatch(filter, name string) bool {
	f, n := strings.Split(filter, "/"), strings.Split(name, "/")
	if f[len(f)-1] == "**" {
		f = f[:len(f)-1]
		if len(n) < len(f) {
			return false
		}
		n = n[:len(f)]
	}
	return slices.EqualFunc(f, n, func(f, n string) bool { return f == "*" || f == n })
}

func naiveAny(filters []string, name string) bool {
	return slices.ContainsFunc(filters, func(f string) bool { return naiveMatch(f, name) })
}

// There are few words and levels, so that filters match often.
var (
	word     = rapid.SampledFrom([]string{"a", "b", "c", "a b"})
	name     = rapid.Map(rapid.SliceOfN(word, 1, 5), joinLevels)
	oneStar  = rapid.SampledFrom([]string{"a", "b", "c", "a b", "*", "*"})
	anyFiltr = rapid.Map(rapid.SliceOfN(oneStar, 1, 4), joinLevels)
	filterOf = rapid.OneOf(anyFiltr, rapid.Map(anyFiltr, func(s string) string { return s + "/**" }), rapid.Just("**"))
)

func joinLevels(levels []string) string { return strings.Join(levels, "/") }

// allNames has all names of up to four levels with these words, and one more that no filter has.
var allNames = func() []string {
	var out []string
	level := []string{""}
	for range 4 {
		var next []string
		for _, s := range level {
			for _, w := range []string{"a", "b", "c", "a b", "zz"} {
				next = append(next, s+w)
			}
		}
		out = append(out, next...)
		level = level[:0]
		for _, s := range next {
			level = append(level, s+"/")
		}
	}
	return out
}()

func TestFiltersAgainstModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		list := rapid.SliceOfN(filterOf, 1, 6).Draw(t, "filters")
		f, err := ParseFilters(list...)
		if err != nil {
			t.Fatal(err)
		}
		canonical := f.Canonical()
		for _, n := range allNames {
			want := naiveAny(list, n)
			if got := f.Match(n); got != want {
				t.Fatalf("%q matches %q: %v, want %v", list, n, got, want)
			}
			if got := naiveAny(canonical, n); got != want {
				t.Fatalf("%q became %q: wants %q: %v, was %v", list, canonical, n, got, want)
			}
		}
		if want := slices.Contains(list, "**") || slices.Contains(list, "*/**"); f.AllOrdinary() != want {
			t.Fatalf("%q: AllOrdinary is %v", list, f.AllOrdinary())
		}
		checkIrreducible(t, canonical)
		again, err := ParseFilters(canonical...)
		if err != nil || !slices.Equal(again.Canonical(), canonical) {
			t.Fatalf("canonical %q became %q, %v", canonical, again.Canonical(), err)
		}
	})
}

// checkIrreducible checks that the list is sorted and that no filter in it covers another one.
func checkIrreducible(t *rapid.T, list []string) {
	if !slices.IsSorted(list) {
		t.Fatalf("%q is not sorted", list)
	}
	for _, a := range list {
		for _, b := range list {
			covered := a != b
			for _, n := range allNames {
				covered = covered && (!naiveMatch(b, n) || naiveMatch(a, n))
			}
			deep := strings.ReplaceAll(strings.TrimSuffix(b, "**")+"zz/zz/zz/zz/zz", "*", "zz")
			if strings.HasSuffix(b, "**") {
				covered = covered && naiveMatch(a, deep)
			}
			if covered {
				t.Fatalf("%q: %q covers %q", list, a, b)
			}
		}
	}
}

// TestTableAgainstModel compares a table and a selection with maps.
func TestTableAgainstModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		table := NewTable()
		ids := map[string]uint32{}
		names := []string{}
		parts, partNames := map[string]bool{}, []string{}
		list := rapid.SliceOfN(filterOf, 1, 4).Draw(t, "filters")
		f, err := ParseFilters(list...)
		if err != nil {
			t.Fatal(err)
		}
		sel := NewSelection(table, f)
		t.Repeat(map[string]func(*rapid.T){
			"intern": func(t *rapid.T) {
				n := name.Draw(t, "name")
				id, fresh := table.Intern([]byte(n))
				want, known := ids[n]
				if !known {
					want = uint32(len(names))
					ids[n], names = want, append(names, n)
					p := Partition(n)
					if !parts[p] {
						partNames = append(partNames, p)
					}
					parts[p] = true
				}
				if id != want || fresh == known {
					t.Fatalf("intern %q: id %d fresh %v, want %d %v", n, id, fresh, want, !known)
				}
			},
			"select": func(t *rapid.T) { checkSelection(t, table, sel, list, names, partNames) },
			"": func(t *rapid.T) {
				if int(table.Len()) != len(names) || int(table.Partitions()) != len(partNames) {
					t.Fatalf("%d topics, %d partitions; want %d, %d", table.Len(), table.Partitions(), len(names), len(partNames))
				}
				var many [][]byte
				for _, n := range rapid.SliceOfN(rapid.OneOf(name, rapid.Just("")), 0, 200).Draw(t, "looked up at a time") {
					many = append(many, []byte(n))
				}
				found := make([]uint32, len(many))
				table.View().LookupAll(many, found)
				for i, n := range many {
					if want, known := ids[string(n)]; known && found[i] != want || !known && found[i] != Unknown {
						t.Fatalf("look %q up: %d, want %d %v", n, found[i], want, known)
					}
				}
				n := name.Draw(t, "looked up")
				id, ok := table.Lookup(n)
				if want, known := ids[n]; ok != known || id != want {
					t.Fatalf("lookup %q: %d %v, want %d %v", n, id, ok, want, known)
				}
			},
		})
		checkTable(t, table, names, partNames)
	})
}

func checkTable(t *rapid.T, table *Table, names, partNames []string) {
	for i, n := range names {
		id := uint32(i)
		if table.Name(id) != n || table.PartitionName(table.Partition(id)) != Partition(n) {
			t.Fatalf("id %d is %q in %q", id, table.Name(id), table.PartitionName(table.Partition(id)))
		}
	}
	for i, want := range partNames {
		p := uint32(i)
		found, ok := table.View().partitions.lookup(want)
		if table.PartitionName(p) != want || !ok || found != p {
			t.Fatalf("partition %d is %q (looked up %d), want %q", p, table.PartitionName(p), found, want)
		}
	}
}

func checkSelection(t *rapid.T, table *Table, sel *Selection, list, names, partNames []string) {
	got := map[string]bool{}
	ps := sel.Partitions()
	if !slices.IsSorted(ps) || len(slices.Compact(slices.Clone(ps))) != len(ps) {
		t.Fatalf("partitions %v are not ascending", ps)
	}
	for _, p := range ps {
		got[table.PartitionName(p)] = sel.PartitionCovered(p)
	}
	for _, p := range partNames {
		covered, listed := got[p]
		if want := naiveListed(list, p); listed != want {
			t.Fatalf("%q: partition %q is listed: %v, want %v", list, p, listed, want)
		}
		if want := naiveCovered(list, p); covered != want {
			t.Fatalf("%q: partition %q is covered: %v, want %v", list, p, covered, want)
		}
	}
	for id, n := range names {
		if got, want := sel.Match(uint32(id)), naiveAny(list, n); got != want {
			t.Fatalf("%q wants %q: %v, want %v", list, n, got, want)
		}
	}
}

// naiveListed reports whether a filter matches any name of a partition, naiveCovered whether one filter
// matches all of them.
func naiveListed(list []string, partition string) bool {
	return slices.ContainsFunc(allNames, func(n string) bool { return Partition(n) == partition && naiveAny(list, n) })
}

func naiveCovered(list []string, partition string) bool {
	return slices.ContainsFunc(list, func(f string) bool {
		return !slices.ContainsFunc(allNames, func(n string) bool { return Partition(n) == partition && !naiveMatch(f, n) })
	})
}

func TestValidateNeverDisagreesWithPartition(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := rapid.SampledFrom([]string{"", "", "_", Audit + "/"}).Draw(t, "start") + rapid.String().Draw(t, "rest")
		if Validate(s) != nil {
			return
		}
		p := Partition(s)
		if Validate(p) != nil || Partition(p) != p || !strings.HasPrefix(s, p) {
			t.Fatalf("partition of %q is %q", s, p)
		}
		f, err := ParseFilters(s, s+"/**")
		if Reserved(s) && !Builtin(s) { // no such topic can exist
			if unpublishable := CheckPublishable(s); !errors.Is(err, ErrFilter) || !errors.Is(unpublishable, ErrTopic) {
				t.Fatalf("the invented reserved name %q: as a filter: %v; as a topic: %v", s, err, unpublishable)
			}
			return
		}
		if err != nil || !f.Match(s) || fmt.Sprint(f.Canonical()) != fmt.Sprint([]string{s + "/**"}) {
			t.Fatalf("filter %q: %v", s, err)
		}
	})
}

// naiveCompare compares byte by byte: the end sorts first, then the slash.
func naiveCompare(a, b string) int {
	weight := func(s string) (out []int) {
		for _, c := range []byte(s) {
			if out = append(out, int(c)+2); c == '/' {
				out[len(out)-1] = 1
			}
		}
		return out
	}
	return slices.Compare(weight(a), weight(b))
}

func TestCompareAgainstModel(t *testing.T) {
	some := rapid.StringOfN(rapid.SampledFrom([]rune("a/-0é")), 0, 20, -1)
	rapid.Check(t, func(t *rapid.T) {
		shared := some.Draw(t, "shared")
		a, b := shared+some.Draw(t, "a"), shared+some.Draw(t, "b")
		if got, want := Compare(a, b), naiveCompare(a, b); got != want {
			t.Fatalf("Compare(%q, %q) is %d, want %d", a, b, got, want)
		}
	})
}

// TestPlainNames checks that the fast path of Validate agrees with the slow one.
func TestPlainNames(t *testing.T) {
	agree := func(t interface{ Fatalf(string, ...any) }, s string) {
		if want := violation(s)+foreignViolation(s) == "" && !strings.Contains(s, star); (Validate(s) == nil) != want {
			t.Fatalf("%q is valid: %v, want %v", s, !want, want)
		}
	}
	for c := range 256 {
		for _, s := range []string{"", "a", "a/", "/a"} {
			agree(t, string([]byte{byte(c)})+s)
			agree(t, s+string([]byte{byte(c)}))
		}
	}
	for _, n := range []int{MaxLevels, MaxLevels + 1} {
		agree(t, strings.Repeat("/a", n)[1:])
	}
	for _, n := range []int{MaxBytes, MaxBytes + 1} {
		agree(t, strings.Repeat("a", n))
	}
	rapid.Check(t, func(t *rapid.T) {
		agree(t, rapid.StringOfN(rapid.SampledFrom([]rune("aB/* ~\x7fé")), 0, 8, -1).Draw(t, "name"))
	})
}

func TestReaches(t *testing.T) {
	table := NewTable()
	for _, n := range allNames {
		table.Intern([]byte(n))
	}
	rapid.Check(t, func(t *rapid.T) {
		list := rapid.SliceOfN(filterOf, 1, 6).Draw(t, "filters")
		f, err := ParseFilters(list...)
		if err != nil {
			t.Fatal(err)
		}
		s := NewSelection(table, f)
		for _, n := range allNames {
			levels := rapid.IntRange(1, 4).Draw(t, "levels")
			if naiveAny(list, n) && !s.Filters().Reaches(Head(n, levels)) {
				t.Fatalf("%q matches %q, but does not reach %q", list, n, Head(n, levels))
			}
		}
	})
	f, _ := ParseFilters("a/b/**", "c/*/d")
	for node, want := range map[string]bool{
		"": true, "a": true, "a/b": true, "a/b/c": true, "a/c": false, "c": true, "c/x": true, "c/x/e": false, "d": false,
	} {
		if got := f.Reaches(node); got != want {
			t.Errorf("%s is reached: %v, want %v", node, got, want)
		}
	}
}
