package raftfsm

import (
	"bytes"
	"encoding"
	"encoding/hex"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"chorale/internal/strictjson"
)

// golden compares text with a file in testdata/golden, and returns the contents of the file. With -rewrite, it
// first writes the file.
func golden(t *testing.T, name, text string) string {
	t.Helper()
	file := filepath.Join("testdata", "golden", name)
	if flag.Lookup("rewrite").Value.String() == "true" { // package datadriven defines the flag
		if err := os.WriteFile(file, []byte(text+"\n"), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatalf("%v: run make generate", err)
	}
	want := strings.TrimSuffix(string(b), "\n")
	if text != want {
		t.Errorf("the format of %s has changed. Read raftfsm/DESIGN.md, then run make generate. Got\n%s\nwant\n%s",
			name, text, want)
	}
	return want
}

// goldenBinary is like golden. The file has 32 bytes per line, in hexadecimal.
func goldenBinary(t *testing.T, name string, b []byte) []byte {
	t.Helper()
	var lines []string
	for ; len(b) > 0; b = b[min(len(b), 32):] {
		lines = append(lines, hex.EncodeToString(b[:min(len(b), 32)]))
	}
	return unhex(t, golden(t, name, strings.Join(lines, "\n")))
}

func unhex(t *testing.T, text string) []byte {
	t.Helper()
	b, err := hex.DecodeString(strings.ReplaceAll(text, "\n", ""))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// TestGoldenCommands pins the bytes of each command. A file has the head of the entry in
// hexadecimal, and then the body.
func TestGoldenCommands(t *testing.T) {
	pinned := map[int]bool{0: true, kindPublish: true}
	for name, c := range sampleCommands {
		b := Encode(c)
		pinned[int(b[0])] = true
		head, body, _ := strings.Cut(golden(t, name, fmt.Sprintf("%x\n%s", b[:entryHeadBytes], b[entryHeadBytes:])), "\n")
		if e, err := DecodeEntry(append(unhex(t, head), body...)); err != nil || !reflect.DeepEqual(e.Command, c) {
			t.Errorf("%s is decoded as %+v, %v; want %+v", name, e.Command, err, c)
		}
	}
	for kind, c := range commands {
		if !pinned[kind] {
			t.Errorf("kind %d (%v) has no golden bytes: add it to sampleCommands", kind, c.of)
		}
	}
}

func TestGoldenPublish(t *testing.T) {
	e, err := DecodeEntry(goldenBinary(t, "publish", EncodePublish(sampleClock, sampleBatches())))
	if err != nil || e.Clock != sampleClock || !reflect.DeepEqual(e.Batches, sampleBatches()) {
		t.Errorf("decoded as %+v, %v", e, err)
	}
}

func TestGoldenSections(t *testing.T) {
	for name, v := range sampleSections(t) {
		text := golden(t, name, string(marshal(t, v)))
		got := reflect.New(reflect.TypeOf(v))
		if err := strictjson.Unmarshal([]byte(text), got.Interface()); err != nil ||
			!reflect.DeepEqual(got.Elem().Interface(), v) {
			t.Errorf("%s is decoded as %+v, %v; want %+v", name, got.Elem(), err, v)
		}
		// This finds untagged fields in the private types of MarshalJSON methods, which reflection can't reach.
		if key := regexp.MustCompile(`"[A-Z]\w*":`).FindString(text); key != "" {
			t.Errorf("%s has the Go name %s: give the field a tag", name, key)
		}
	}
}

func TestGoldenSnapshot(t *testing.T) {
	f, restored := sampleReplica(t), newFixture(t, 0)
	if err := restored.restore(goldenBinary(t, "snapshot", f.snapshot())); err != nil {
		t.Fatal(err)
	}
	for _, what := range []string{"topics", "producers", "stream"} {
		got := (&transcript{fixture: restored}).show(t, what)
		want := (&transcript{fixture: f}).show(t, what)
		if got != want {
			t.Errorf("the golden snapshot has the %s\n%s\nwant\n%s", what, got, want)
		}
	}
	if got, want := restored.fsm.View(), f.fsm.View(); got != want || !bytes.Equal(restored.snapshot(), f.snapshot()) {
		t.Errorf("the golden snapshot is restored as %+v, want %+v and the same bytes", got, want)
	}
}

// TestEveryFieldIsPinned checks each field that a command or a snapshot can contain. Its name must come from a tag, so
// that renaming it in Go changes nothing. It must be left out when it is zero, so that an older version can read the
// entries that don't use it. A sample must set it, so that a golden file has it.
func TestEveryFieldIsPinned(t *testing.T) {
	w := fieldWalk{t: t, seen: map[reflect.Type]bool{}, set: map[string]bool{}}
	for _, samples := range []map[string]any{sampleCommands, sampleSections(t)} {
		for _, v := range samples {
			w.checkType(reflect.TypeOf(v))
			w.noteValue(reflect.ValueOf(v))
		}
	}
	for _, name := range w.fields {
		if !w.set[name] {
			t.Errorf("no sample sets %s: set it in samples_test.go, and run make generate", name)
		}
	}
}

type fieldWalk struct {
	t      *testing.T
	seen   map[reflect.Type]bool
	fields []string        // all encoded fields
	set    map[string]bool // the fields that aren't zero in some sample
}

var pinnedTag = regexp.MustCompile(`^([a-z][a-z0-9_]*),omit(zero|empty)$`)

func encodesItself(t reflect.Type) bool {
	p := reflect.PointerTo(t)
	return p.Implements(reflect.TypeFor[json.Marshaler]()) || p.Implements(reflect.TypeFor[encoding.TextMarshaler]())
}

func (w *fieldWalk) checkType(t reflect.Type) {
	if w.seen[t] {
		return
	}
	w.seen[t] = true

	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map:
		w.checkType(t.Elem())
	case reflect.Interface, reflect.Float32, reflect.Float64:
		w.t.Errorf("%v has no exact encoding", t)
	case reflect.Struct:
		keys := map[string]bool{}
		for f := range t.Fields() {
			if encodesItself(t) { // its private fields lead to the types that it encodes
				w.checkType(f.Type)
				continue
			}
			if !f.IsExported() && !f.Anonymous {
				continue
			}

			name := t.String() + "." + f.Name
			w.fields = append(w.fields, name)
			tag := pinnedTag.FindStringSubmatch(f.Tag.Get("json"))
			list := f.Type.Kind() == reflect.Slice || f.Type.Kind() == reflect.Map
			if tag == nil || keys[tag[1]] || list != (tag[2] == "empty") {
				w.t.Errorf(`%s needs a unique tag json:"snake_case,omitzero", with omitempty instead for a slice or a map`, name)
			} else {
				keys[tag[1]] = true
			}
			w.checkType(f.Type)
		}
	}
}

func (w *fieldWalk) noteValue(v reflect.Value) {
	switch v.Kind() {
	case reflect.Pointer:
		w.noteValue(v.Elem())
	case reflect.Slice, reflect.Array, reflect.Map:
		for _, e := range v.Seq2() {
			w.noteValue(e)
		}
	case reflect.Struct:
		for f, value := range v.Fields() {
			if !value.IsZero() {
				w.set[v.Type().String()+"."+f.Name] = true
				w.noteValue(value)
			}
		}
	}
}
