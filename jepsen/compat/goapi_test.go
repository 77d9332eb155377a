package compat

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"chorale/internal/must"

	"golang.org/x/tools/go/packages"
)

// publicPackages are the packages for users. The list "protobuf" covers the generated part of api. Package node
// exports far more than the docs show, so their example stands for it.
var publicPackages = []string{
	"./client", "./client/admin", "./client/mirror", "./node/choraletest",
}

func load(t *testing.T, mode packages.LoadMode, patterns ...string) []*packages.Package {
	loaded, err := packages.Load(&packages.Config{Dir: root, Mode: mode | packages.NeedName}, patterns...)
	must.OK(t, err)
	if packages.PrintErrors(loaded) > 0 {
		t.Fatalf("%v can't be compiled", patterns)
	}
	return loaded
}

func goNames(t *testing.T) (out []string) {
	for _, p := range load(t, packages.NeedTypes, publicPackages...) {
		out = append(out, namesOfPackage(p.Types)...)
	}
	return out
}

// namesOfPackage lists an API, much like the files api/go1*.txt of Go itself. The lines have neither the module's path
// nor the names of parameters.
func namesOfPackage(p *types.Package) []string {
	l := lister{pkg: p, aliases: map[string]string{}}
	var exported []types.Object
	for _, name := range p.Scope().Names() {
		if o := p.Scope().Lookup(name); o.Exported() {
			exported = append(exported, o)
			if name, ok := o.(*types.TypeName); ok && name.IsAlias() {
				l.aliases[types.TypeString(types.Unalias(o.Type()), (*types.Package).Name)] = p.Name() + "." + o.Name()
			}
		}
	}
	for _, o := range exported {
		switch o := o.(type) {
		case *types.Const:
			l.add("const %s %s = %s", o.Name(), l.text(o.Type()), o.Val().ExactString())
		case *types.Var:
			l.add("var %s %s", o.Name(), l.text(o.Type()))
		case *types.Func:
			l.add("func %s%s", o.Name(), l.signature(o.Signature()))
		case *types.TypeName:
			l.addType(o)
		}
	}
	return l.lines
}

type lister struct {
	pkg     *types.Package
	aliases map[string]string // the public names of other packages' types, so that those can move
	lines   []string
}

func (l *lister) add(format string, args ...any) {
	l.lines = append(l.lines, l.pkg.Name()+": "+fmt.Sprintf(format, args...))
}

// aliasMethods are the only promised methods of an alias. Its other methods are exported for the package that has it.
var aliasMethods = []string{"String", "MarshalText", "UnmarshalText"}

func (l *lister) addType(o *types.TypeName) {
	name, t := o.Name(), types.Unalias(o.Type())
	if named, ok := t.(*types.Named); ok && named.TypeParams().Len() > 0 {
		l.add("type %s has parameters %s", name, l.typeParameters(named.TypeParams()))
	}
	if types.Comparable(t) {
		l.add("type %s is comparable", name)
	}
	switch under := t.Underlying().(type) {
	case *types.Struct:
		l.add("type %s struct", name)
		l.addFields(name, under)
	case *types.Interface: // one line, because a new method breaks the implementations
		var methods []string
		for m := range under.Methods() {
			methods = append(methods, m.Name()+l.signature(m.Signature()))
		}
		l.add("type %s interface { %s }", name, strings.Join(methods, "; "))
	default:
		l.add("type %s %s", name, l.text(under))
	}
	for receiver, t := range map[string]types.Type{name: t, "*" + name: types.NewPointer(t)} {
		for m := range types.NewMethodSet(t).Methods() {
			if f := m.Obj().(*types.Func); f.Exported() && (!o.IsAlias() || slices.Contains(aliasMethods, f.Name())) {
				l.add("method (%s) %s%s", receiver, f.Name(), l.signature(f.Signature()))
			}
		}
	}
}

func (l *lister) addFields(name string, s *types.Struct) {
	for f := range s.Fields() {
		if f.Exported() {
			l.add("field %s.%s %s", name, f.Name(), l.text(f.Type()))
		}
		if inner, ok := f.Type().Underlying().(*types.Struct); ok && f.Embedded() {
			l.addFields(name+" promotes "+f.Name(), inner)
		}
	}
}

func (l *lister) signature(s *types.Signature) string {
	text := l.typeParameters(s.TypeParams()) + "(" + l.tuple(s.Params())
	if s.Variadic() {
		text += "..."
	}
	if s.Results().Len() == 0 {
		return text + ")"
	}
	return text + ") (" + l.tuple(s.Results()) + ")"
}

func (l *lister) tuple(t *types.Tuple) string {
	var parts []string
	for v := range t.Variables() {
		parts = append(parts, l.text(v.Type()))
	}
	return strings.Join(parts, ", ")
}

func (l *lister) typeParameters(list *types.TypeParamList) string {
	var parts []string
	for p := range list.TypeParams() {
		parts = append(parts, l.text(p)+" "+l.text(p.Constraint()))
	}
	if len(parts) == 0 {
		return ""
	}
	return "[" + strings.Join(parts, ", ") + "]"
}

var qualified = regexp.MustCompile(`\w+\.\w+`)

func (l *lister) text(t types.Type) string {
	if s, ok := t.(*types.Signature); ok {
		return "func" + l.signature(s)
	}
	return qualified.ReplaceAllStringFunc(types.TypeString(t, (*types.Package).Name), func(name string) string {
		if alias, ok := l.aliases[name]; ok {
			name = alias
		}
		return strings.TrimPrefix(name, l.pkg.Name()+".")
	})
}

// TestGoChanges checks which changes of a package the list takes for a break.
func TestGoChanges(t *testing.T) {
	breaking := map[string]string{
		"func F()":                           "func G()",
		"func F(int)":                        "func F(int, ...string)",
		"func F([]int)":                      "func F(...int)",
		"func F() int":                       "func F() int64",
		"func F[T any](T) {}":                "func F[T comparable](T) {}",
		"const C = 1":                        "const C = 2",
		"const C = 3":                        "const C int = 3",
		"var V func()":                       "func V()",
		"type T int":                         "type T int32",
		"type T[E any] []E":                  "type T[E comparable] []E",
		"type T struct{ A, B int }":          "type T struct{ A int }",
		"type T struct{ A int }":             "type T struct{ A int; b []int }",
		"type T interface{ A() }":            "type T interface{ A(); B() }",
		"type T int; func (T) M()":           "type T int; func (*T) M()",
		"type T struct{ E }; type E rune":    "type T struct{}; type E rune",
		"type T = t; type t struct{ A int }": "type T = t; type t struct{ B int }",
	}
	harmless := map[string]string{
		"func F(a int, f func(b int))": "func F(x int, g func(y int)); func G()",
		"type T struct{ A int }":       "type T struct{ B string; A, c int }",
		"type T int; func (*T) M()":    "type T int; func (T) M(); func (T) N()",
		"type T = a; type a struct{}":  "type T = b; type b struct{}",
	}
	for breaks, changes := range map[bool]map[string]string{true: breaking, false: harmless} {
		for _, old := range slices.Sorted(maps.Keys(changes)) {
			lost := list{}.missing(namesOfSource(t, old), namesOfSource(t, changes[old]))
			if len(lost) > 0 != breaks {
				t.Errorf("from %q to %q: lost %q, but breaks is %v", old, changes[old], lost, breaks)
			}
		}
	}
}

func namesOfSource(t *testing.T, source string) []string {
	files := token.NewFileSet()
	file, err := parser.ParseFile(files, "p.go", "package p; "+source, 0)
	must.OK(t, err)
	p, err := (&types.Config{IgnoreFuncBodies: true}).Check("p", files, []*ast.File{file}, nil)
	must.OK(t, err)
	return namesOfPackage(p)
}
