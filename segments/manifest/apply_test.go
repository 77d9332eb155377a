package manifest

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"
)

// applyWhole is the model of Apply. It sorts and checks the whole manifest.
func applyWhole(m Manifest, e Edit) (Manifest, error) {
	next := Manifest{Files: slices.Clone(e.Add)}
	for _, f := range m.Files {
		if !slices.Contains(e.Remove, f.Hash) {
			next.Files = append(next.Files, f)
		}
	}
	if lacks := len(next.Files) - (len(m.Files) - len(e.Remove) + len(e.Add)); lacks != 0 {
		return m, fmt.Errorf("the edit removes %d files, of which the manifest doesn't have %d", len(e.Remove), lacks)
	}
	Sort(next.Files)
	if err := next.Check(); err != nil {
		return m, err
	}
	if err := cmp.Or(m.keepsBorders(next), m.keepsMessages(next, e.Trims)); err != nil {
		return m, err
	}
	next.Bucket = Bucket{m.Bucket.Version, maps.Clone(m.Bucket.Objects), slices.Clone(m.Bucket.Retired), m.Bucket.Owner}
	for _, f := range m.Files {
		stays := slices.ContainsFunc(next.Files, func(g FileMeta) bool { return g.Hash == f.Hash })
		if o, ok := m.Bucket.Objects[f.Hash]; ok && !stays {
			delete(next.Bucket.Objects, f.Hash)
			next.Bucket.Retired = append(next.Bucket.Retired, Retired{Key: o.Key, Bytes: f.Bytes})
		}
	}
	return next, nil
}

// editor draws edits. Most are allowed, and the others are almost allowed.
type editor struct {
	*rapid.T
	files int // drawn so far
}

func (d *editor) number(least, most int) int { return rapid.IntRange(least, most).Draw(d.T, "") }

// run draws the files of a range with that many messages.
func (d *editor) run(first, last, messages uint64) (out []FileMeta) {
	for stores := min(uint64(d.number(1, 3)), messages); stores > 0; stores-- {
		d.files++
		f := meta(first, last)
		f.Tier = 1
		f.Messages = messages / stores
		f.Hash = Hash{byte(d.number(0, 3)), byte(d.files), byte(d.files >> 8)}
		f.FirstTopic = fmt.Sprint("t", 9-2*stores-uint64(d.number(0, 1)))
		f.LastTopic = f.FirstTopic
		out, messages = append(out, f), messages-f.Messages
	}
	return out
}

// step adds one change to an edit.
func (d *editor) step(m Manifest, e *Edit) {
	ranges, kind := m.Ranges(), d.number(0, 9)
	if len(ranges) == 0 || kind < 5 { // append
		last := m.End() + uint64(d.number(1, 6))
		e.Add = append(e.Add, d.run(m.End()+1, last, last-m.End())...)
		return
	}
	i := d.number(0, len(ranges)-1)
	inputs := Range{First: ranges[i].First}
	for _, r := range ranges[i:min(i+d.number(1, 3), len(ranges))] {
		inputs.Last, inputs.Files = r.Last, append(inputs.Files, r.Files...)
	}
	switch kind {
	case 5: // expire
		inputs = ranges[0]
	case 6: // drop
		inputs.Files, e.Trims = inputs.Files[:1], true
	case 7: // a merge that changes nothing
		e.Add = append(e.Add, inputs.Files...)
	default:
		e.Add = append(e.Add, d.run(inputs.First, inputs.Last, inputs.Messages())...)
	}
	for _, f := range inputs.Files {
		e.Remove = append(e.Remove, f.Hash)
	}
}

// spoil makes one small mistake.
func (d *editor) spoil(m Manifest, e *Edit) {
	if len(e.Add) == 0 {
		e.Remove, e.Trims = e.Remove[d.number(0, 1):], false
		return
	}
	f, by := &e.Add[d.number(0, len(e.Add)-1)], uint64(d.number(-7, 7))
	switch d.number(0, 5) {
	case 0:
		f.First += by
	case 1:
		f.Last += by
	case 2:
		f.Messages += by
	case 3:
		first := uint64(d.number(1, int(m.End())+2))
		e.Add = append(e.Add, d.run(first, first+1, 1)...)
	case 4:
		e.Add = e.Add[1:]
	case 5:
		e.Remove = e.Remove[min(1, len(e.Remove)):]
	}
}

// TestApplyAgreesWithWholeCheck compares Apply with the model. An edit may change several places at once.
func TestApplyAgreesWithWholeCheck(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d, m := &editor{T: t}, Manifest{Bucket: Bucket{Objects: map[Hash]Object{}}}
		for range 100 {
			var e Edit
			for range d.number(1, 3) {
				d.step(m, &e)
			}
			if d.number(0, 3) == 3 {
				d.spoil(m, &e)
			}
			old := Manifest{Files: slices.Clone(m.Files), Bucket: m.Bucket}
			old.Bucket.Objects = maps.Clone(m.Bucket.Objects)
			old.Bucket.Retired = slices.Clone(m.Bucket.Retired)
			got, err := m.Apply(e)
			want, wantErr := applyWhole(old, e)
			if (err == nil) != (wantErr == nil) || !reflect.DeepEqual(got.Bucket, want.Bucket) ||
				!slices.Equal(got.Files, want.Files) {
				t.Fatalf("%+v\non %+v\ngives %+v, %v\nwant %+v, %v", e, m, got, err, want, wantErr)
			}
			if !slices.Equal(m.Files, old.Files) || !reflect.DeepEqual(m.Bucket, old.Bucket) {
				t.Fatalf("%+v has changed the old manifest", e)
			}
			if m = got; err == nil && len(e.Add) > 0 {
				m.Bucket.Objects[e.Add[0].Hash] = Object{Key: e.Add[0].Name()}
			}
		}
	})
}
