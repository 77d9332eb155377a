package manifest

import (
	"encoding/json"
	"errors"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"chorale/segments/format"

	"pgregory.net/rapid"
)

var cluster = strings.Repeat("c", 32)

// variantOf returns a file of tier 1 with the messages 1 to 9, and its footer. Each variant has its own hash.
func variantOf(variant int) (FileMeta, []byte) {
	footer := format.Footer{Blocks: 1000 - format.HeaderBytes - format.FooterBytes - 3, Topics: uint32(variant + 1)}
	for i := range footer.Sections {
		footer.Sections[i].Bytes = 1
	}
	f, encoded := meta(1, 9), footer.Encode()
	f.Tier, f.Sum, f.Hash[2] = 1, footer.Sum, byte(variant)
	return f, encoded
}

// TestListedObjectsExist lets any number of leaders upload, commit and delete in any order, each with an outdated
// manifest. Meanwhile, the same few files leave the manifest and return.
func TestListedObjectsExist(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		first, _ := variantOf(0)
		m := Manifest{Files: []FileMeta{first}}
		past := []Manifest{m}
		bucket := map[string]int64{}
		edits := []ObjectEdit{{}}
		outdated := func() Manifest { return past[max(0, len(past)-1-rapid.IntRange(0, 6).Draw(t, "lag"))] }
		t.Repeat(map[string]func(*rapid.T){
			"upload": func(*rapid.T) {
				old := outdated()
				f, footer := variantOf(int(old.Files[0].Hash[2]))
				o := Object{old.Bucket.Key(cluster, f), footer}
				bucket[o.Key] = f.Bytes
				edits = append(edits, ObjectEdit{Version: old.Bucket.Version, Add: []Upload{NewUpload(f, o)}})
			},
			"commit": func(t *rapid.T) {
				e := edits[max(0, len(edits)-1-rapid.IntRange(0, 3).Draw(t, "edit"))]
				next, err := m.ApplyObjectEdit(e)
				if errors.Is(err, ErrOutdated) != (e.Version != m.Bucket.Version) || err != nil && !errors.Is(err, ErrOutdated) {
					t.Fatal(err)
				}
				m, past = next, append(past, next)
			},
			"rewrite": func(t *rapid.T) {
				f, _ := variantOf(rapid.IntRange(0, 1).Draw(t, "variant"))
				next, err := m.Apply(Edit{Remove: []Hash{m.Files[0].Hash}, Add: []FileMeta{f}})
				if err != nil || f == m.Files[0] && !reflect.DeepEqual(next, m) {
					t.Fatalf("got %+v, %v", next, err)
				}
				m, past = next, append(past, next)
			},
			"delete retired": func(*rapid.T) {
				old := outdated().Bucket
				e := ObjectEdit{Version: old.Version}
				for _, r := range old.Retired {
					delete(bucket, r.Key)
					e.Deleted = append(e.Deleted, r.Key)
				}
				edits = append(edits, e)
			},
			"delete orphans": func(*rapid.T) {
				orphans := outdated().Bucket.Orphans(cluster, bucket)
				maps.DeleteFunc(bucket, func(key string, _ int64) bool { return slices.Contains(orphans, key) })
			},
			"": func(t *rapid.T) {
				for _, o := range m.Bucket.Objects {
					if bucket[o.Key] == 0 {
						t.Fatalf("%s was deleted", o.Key)
					}
				}
				var decoded Manifest
				b, _ := json.Marshal(m)
				if err := errors.Join(json.Unmarshal(b, &decoded), decoded.Check()); err != nil ||
					len(decoded.Bucket.Objects) != len(m.Bucket.Objects) {
					t.Fatalf("%s: %v", b, err)
				}
			},
		})
	})
}

func TestUploadsThatAreRefused(t *testing.T) {
	f, footer := variantOf(0)
	_, other := variantOf(1)
	m := Manifest{Files: []FileMeta{f}}
	key := m.Bucket.Key(cluster, f)
	for _, o := range []Object{{key, other}, {key, nil}, {key + "1", footer}, {"../" + key, footer}} {
		if _, err := m.ApplyObjectEdit(ObjectEdit{Add: []Upload{NewUpload(f, o)}}); err == nil {
			t.Errorf("%+v was accepted", o)
		}
	}
	if b, _ := json.Marshal(m); strings.Contains(string(b), "Bucket") {
		t.Errorf("a manifest without objects is %s", b)
	}
}
