package compat

import (
	"cmp"
	"go/ast"
	"go/constant"
	"go/types"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"golang.org/x/tools/go/packages"
	"golang.org/x/tools/go/types/typeutil"
)

// printers are the functions that print their last argument as JSON.
var printers = []string{"JSON", "Encode", "printJSONLine"}

// reports are the files of cmd/chorale that print the output of experimental commands.
var reports = []string{
	"diff", "explain", "export", "exportformats", "import", "inspect", "layout", "login", "mirror", "mirrorcreate",
	"objects", "split", "usage",
}

// jsonNames lists the objects that the commands print, each as the set of its fields. It reads the source, so it also
// finds the fields that are rarely printed. A line doesn't name its command: the scripts check that for the main ones.
// Objects that come from protobuf messages are in the list "protobuf".
func jsonNames(t *testing.T) (out []string) {
	p := load(t, packages.NeedTypes|packages.NeedSyntax|packages.NeedTypesInfo, "./cmd/chorale")[0]
	add := func(fields []string) {
		if len(fields) > 0 {
			out = append(out, strings.Join(slices.Compact(slices.Sorted(slices.Values(fields))), " "))
		}
	}
	for _, file := range p.Syntax {
		name := strings.TrimSuffix(filepath.Base(p.Fset.File(file.Pos()).Name()), ".go")
		if slices.Contains(reports, name) {
			continue
		}
		for n := range ast.Preorder(file) {
			switch n := n.(type) {
			case *ast.CallExpr:
				if f := typeutil.Callee(p.TypesInfo, n); f != nil && slices.Contains(printers, f.Name()) && len(n.Args) > 0 {
					add(fieldsOfValue(p.TypesInfo, "", n.Args[len(n.Args)-1]))
				}
			case *ast.CompositeLit: // it may reach a printer as a value of type any
				if t := p.TypesInfo.TypeOf(n); hasJSONTags(t) || t.String() == "map[string]any" {
					add(fieldsOfValue(p.TypesInfo, "", n))
				}
			}
		}
	}
	return out
}

func hasJSONTags(t types.Type) bool {
	s, ok := t.Underlying().(*types.Struct)
	return ok && s.NumFields() > 0 && strings.HasPrefix(s.Tag(s.NumFields()-1), "json:")
}

// fieldsOfValue is like fieldsOf, but also knows the keys of a map literal.
func fieldsOfValue(info *types.Info, path string, value ast.Expr) (out []string) {
	literal, isLiteral := value.(*ast.CompositeLit)
	if _, isMap := info.TypeOf(value).Underlying().(*types.Map); !isLiteral || !isMap {
		return fieldsOf(path, info.TypeOf(value), nil)
	}
	for _, element := range literal.Elts {
		pair := element.(*ast.KeyValueExpr)
		if key := info.Types[pair.Key].Value; key != nil {
			out = append(out, fieldsOfValue(info, path+"."+constant.StringVal(key), pair.Value)...)
		}
	}
	return out
}

// fieldsOf returns words such as ".tokens[].name:string". A type that contains itself is among its own parents.
func fieldsOf(path string, t types.Type, parents []types.Type) (out []string) {
	leaf := func(kind string) []string {
		if path == "" {
			return nil
		}
		return []string{path + ":" + kind}
	}
	if text, _, _ := types.LookupFieldOrMethod(t, true, nil, "MarshalText"); text != nil {
		return leaf("string")
	}
	if slices.Contains(parents, t) {
		return leaf("object")
	}
	parents = append(parents, t)
	switch under := t.Underlying().(type) {
	case *types.Basic:
		switch {
		case under.Info()&types.IsNumeric != 0:
			return leaf("number")
		case under.Info()&types.IsBoolean != 0:
			return leaf("boolean")
		}
		return leaf("string")
	case *types.Pointer:
		return fieldsOf(path, under.Elem(), parents)
	case *types.Slice:
		if types.Identical(under.Elem(), types.Typ[types.Byte]) {
			return leaf("string")
		}
		return fieldsOf(path+"[]", under.Elem(), parents)
	case *types.Struct:
		for i := range under.NumFields() {
			field := under.Field(i)
			switch name, _, _ := strings.Cut(reflect.StructTag(under.Tag(i)).Get("json"), ","); {
			case field.Embedded() && name == "":
				out = append(out, fieldsOf(path, field.Type(), parents)...)
			case field.Exported() && name != "-":
				out = append(out, fieldsOf(path+"."+cmp.Or(name, field.Name()), field.Type(), parents)...)
			}
		}
		return out
	}
	return leaf("any")
}
