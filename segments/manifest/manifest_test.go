package manifest

import (
	"encoding/json"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"chorale/internal/must"
)

// meta describes a segment with the messages first to last. Each range has its own hash.
func meta(first, last uint64) FileMeta {
	return FileMeta{
		First: first, Last: last, FirstTime: int64(first), LastTime: int64(last),
		Messages: last - first + 1, Bytes: 1000, Hash: Hash{byte(first), byte(last)}, Sum: uint32(last), Topics: 1,
		FirstTopic: "a", LastTopic: "a",
	}
}

func TestEditsThatAreRefused(t *testing.T) {
	m := Manifest{Files: []FileMeta{meta(4, 6), meta(7, 9), meta(10, 12)}}
	wrong := meta(13, 15)
	wrong.Messages = 2
	for _, c := range []struct {
		name string
		edit Edit
		want string
	}{
		{"a hole at the end", Edit{Add: []FileMeta{meta(14, 15)}}, "comes after seq 12"},
		{"an overlap", Edit{Add: []FileMeta{meta(12, 15)}}, "comes after seq 12"},
		{"the same again", Edit{Add: []FileMeta{meta(10, 12)}}, "doesn't belong"},
		{"a hole in the middle", Edit{Remove: []Hash{meta(7, 9).Hash}}, "comes after seq 6"},
		{"the newest removed", Edit{Remove: []Hash{meta(10, 12).Hash}}, "moves the end of the files from 12 to 9"},
		{"all removed", Edit{Remove: []Hash{meta(4, 6).Hash, meta(7, 9).Hash, meta(10, 12).Hash}}, "moves the end"},
		{"removed twice", Edit{Remove: []Hash{meta(4, 6).Hash, meta(4, 6).Hash}}, "doesn't have"},
		{"unknown removed", Edit{Remove: []Hash{{9}}}, "doesn't have"},
		{"older ones added", Edit{Add: []FileMeta{meta(1, 3)}}, "from 4 to 1"},
		{"a wrong count", Edit{Add: []FileMeta{wrong}}, "Messages:2"},
	} {
		if got, err := m.Apply(c.edit); err == nil || !strings.Contains(err.Error(), c.want) ||
			!slices.Equal(got.Files, m.Files) {
			t.Errorf("%s: %v, want %q", c.name, err, c.want)
		}
	}
	if _, err := (Manifest{}).Apply(Edit{Add: []FileMeta{meta(2, 3)}}); err == nil {
		t.Error("the first file starts at seq 2")
	}
}

func TestEditsThatApply(t *testing.T) {
	m := Manifest{}
	for _, step := range []struct {
		edit Edit
		want []FileMeta
	}{
		{Edit{}, nil},
		{Edit{Add: []FileMeta{meta(1, 3), meta(4, 6)}}, []FileMeta{meta(1, 3), meta(4, 6)}},
		{Edit{Add: []FileMeta{meta(7, 9)}}, []FileMeta{meta(1, 3), meta(4, 6), meta(7, 9)}},
		{
			Edit{Remove: []Hash{meta(4, 6).Hash, meta(7, 9).Hash}, Add: []FileMeta{meta(4, 9)}},
			[]FileMeta{meta(1, 3), meta(4, 9)},
		},
		{Edit{Remove: []Hash{meta(1, 3).Hash}, Add: []FileMeta{meta(10, 10)}}, []FileMeta{meta(4, 9), meta(10, 10)}},
	} {
		next, err := m.Apply(step.edit)
		must.OK(t, err)
		if !slices.Equal(next.Files, step.want) {
			t.Fatalf("%v, want %v", next.Files, step.want)
		}
		m = next
	}
	again := recode(t, m)
	if !slices.Equal(again.Files, m.Files) || again.End() != 10 || again.Oldest() != 4 {
		t.Fatalf("%v", again)
	}
}

// TestEditEncoding: an edit and a manifest survive JSON.
func TestEditEncoding(t *testing.T) {
	e := Edit{Job: 1 << 60, Remove: []Hash{{1}}, Add: append(runOf(1, 9, 3), meta(10, math.MaxUint64-1)), Trims: true}
	if again := recode(t, e); !reflect.DeepEqual(again, e) {
		t.Errorf("%+v, want %+v", again, e)
	}
	for _, bad := range []string{`{"Remove": ["00"]}`, `{"Remove": ["x"]}`} {
		if err := json.Unmarshal([]byte(bad), &e); err == nil {
			t.Errorf("%s is accepted", bad)
		}
	}
}

// recode encodes and decodes a value.
func recode[T any](t *testing.T, v T) (again T) {
	t.Helper()
	b, err := json.Marshal(v)
	must.OK(t, err)
	must.OK(t, json.Unmarshal(b, &again))
	return again
}
