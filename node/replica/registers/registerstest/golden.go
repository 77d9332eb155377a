// Package registerstest pins the bytes of the values of registers. During an upgrade, nodes of two versions read and
// rewrite the same registers, so a changed field could lose data. Packages that own such a value test it with Golden.
package registerstest

import (
	"bytes"
	"errors"
	"flag"
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"chorale/internal/disk"
	"chorale/node/replica/registers"
)

var rewrite = flag.Bool("rewrite-registers", false, "rewrite the golden bytes of registers")

// Golden compares a value in which every field is set with the file testdata/registers/NAME.json. So any change of the
// type shows in a diff. It also checks that an unknown field is refused at every depth.
func Golden[T any](t *testing.T, name string) {
	t.Helper()
	var sample, decoded T
	fill(t, reflect.ValueOf(&sample).Elem())
	got := append(registers.Encode(sample), '\n')
	file := filepath.Join("testdata", "registers", name+".json")
	if *rewrite {
		if err := errors.Join(disk.OS(".").MkdirAll("testdata/registers"), os.WriteFile(file, got, 0o644)); err != nil {
			t.Fatal(err)
		}
	}

	want, err := os.ReadFile(file)
	if err != nil || !bytes.Equal(got, want) {
		t.Fatalf("the format of %s has changed. Read raftfsm/DESIGN.md, then run make generate. Got\n%swant\n%s%v",
			name, got, want, err)
	}
	if err := registers.Decode(want, &decoded); err != nil || !reflect.DeepEqual(decoded, sample) {
		t.Errorf("%s is decoded as %+v, %v; want %+v", name, decoded, err, sample)
	}

	// A node that ignored a newer version's field would drop it when it rewrites the register.
	for i, c := range want {
		if c != '{' {
			continue
		}
		newer := string(want[:i]) + `{"from_the_future":[1],` + string(want[i+1:])
		if registers.Decode([]byte(newer), new(T)) == nil {
			t.Errorf("%s was accepted", newer)
		}
	}
}

// fill sets everything in v that JSON has.
func fill(t *testing.T, v reflect.Value) {
	switch kind := v.Kind(); {
	case kind == reflect.Struct:
		for f, field := range v.Fields() {
			if (f.IsExported() || f.Anonymous) && f.Tag.Get("json") != "-" {
				fill(t, field)
			}
		}
	case kind == reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fill(t, v.Elem())
	case kind == reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(t, v.Index(0))
	case kind == reflect.Array:
		fill(t, v.Index(0))
	case kind == reflect.Map:
		key, element := reflect.New(v.Type().Key()).Elem(), reflect.New(v.Type().Elem()).Elem()
		fill(t, key)
		fill(t, element)
		v.Set(reflect.MakeMap(v.Type()))
		v.SetMapIndex(key, element)
	case kind == reflect.String:
		v.SetString("a")
	case kind == reflect.Bool:
		v.SetBool(true)
	case v.CanInt():
		v.SetInt(1)
	case v.CanUint():
		v.SetUint(1)
	default:
		t.Fatalf("no sample for the type %v", v.Type())
	}
}
