package tidy

import (
	"go/ast"
	"go/token"
	"path"
	"slices"
	"strconv"
	"strings"
)

// public lists the packages that other modules use. Those modules can't import what is below internal.
var public = []string{
	"api", "client", "client/admin", "client/mirror",
	"node", "node/choraletest",
}

// checkPublic reports the types of internal packages that a public package exposes without an alias, and examples that
// import an internal package. The client's packages must show no internal or generated name at all, because their
// documentation can't explain it. Only client/admin shows generated names: copies of its reports would fall behind.
func (t *tree) checkPublic(f file) {
	example := path.Base(f.path) == "example_test.go"
	if !slices.Contains(public, f.pkg) || (f.test && !example) {
		return
	}

	strict := within(f.pkg, "client")
	var internal []string // package names
	for _, spec := range f.ast.Imports {
		imported, _ := strconv.Unquote(spec.Path.Value)
		if strict && !example && f.pkg != "client/admin" && imported == module+"api" {
			internal = append(internal, "api")
		}
		if !strings.HasPrefix(imported, module+"internal/") {
			continue
		}
		if example {
			t.report(spec.Pos(), "an example must not import %s: other modules can't", imported)
		}
		internal = append(internal, path.Base(imported))
	}

	advice := "other modules can't name %s.%s: export an alias, and use that"
	if strict {
		advice = "the client's API must not show %s.%s: declare a type or a value of its own"
	}

	ast.Inspect(f.ast, func(n ast.Node) bool {
		exposed, isDeclaration := exposedType(n)
		if exposed != nil {
			t.checkExposed(exposed, internal, advice)
		}
		if strict {
			for _, definition := range exposedDefinitions(n) {
				t.checkExposed(definition, internal, advice)
			}
		}
		return !isDeclaration
	})
}

// exposedDefinitions returns what exported aliases and constants stand for.
func exposedDefinitions(n ast.Node) (out []ast.Expr) {
	declaration, ok := n.(*ast.GenDecl)
	if !ok {
		return nil
	}

	for _, spec := range declaration.Specs {
		switch spec := spec.(type) {
		case *ast.TypeSpec:
			if spec.Name.IsExported() && spec.Assign.IsValid() {
				out = append(out, spec.Type)
			}
		case *ast.ValueSpec:
			if declaration.Tok == token.CONST && slices.ContainsFunc(spec.Names, (*ast.Ident).IsExported) {
				out = append(out, spec.Values...)
			}
		}
	}
	return out
}

// exposedType returns the type that an exported declaration shows to other packages. It returns nil for an alias.
func exposedType(n ast.Node) (exposed ast.Expr, isDeclaration bool) {
	switch n := n.(type) {
	case *ast.FuncDecl:
		if n.Name.IsExported() && (n.Recv == nil || exportedReceiver(n.Recv.List[0].Type)) {
			exposed = n.Type
		}
	case *ast.TypeSpec:
		if n.Name.IsExported() && !n.Assign.IsValid() {
			exposed = n.Type
		}
	case *ast.ValueSpec:
		if slices.ContainsFunc(n.Names, (*ast.Ident).IsExported) {
			exposed = n.Type
		}
	default:
		return nil, false
	}
	return exposed, true
}

func exportedReceiver(receiver ast.Expr) bool {
	for n := range ast.Preorder(receiver) {
		if name, ok := n.(*ast.Ident); ok {
			return name.IsExported()
		}
	}
	return false
}

// checkExposed reports the names from the given packages in a type. It skips the unexported fields of structs.
func (t *tree) checkExposed(exposed ast.Expr, internal []string, advice string) {
	_, isStruct := exposed.(*ast.StructType)
	ast.Inspect(exposed, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.Field:
			hidden := len(n.Names) > 0 && !slices.ContainsFunc(n.Names, (*ast.Ident).IsExported)
			if isStruct && !hidden {
				t.checkExposed(n.Type, internal, advice)
			}
			return !isStruct
		case *ast.SelectorExpr:
			if pkg, ok := n.X.(*ast.Ident); ok && slices.Contains(internal, pkg.Name) {
				t.report(n.Pos(), advice, pkg.Name, n.Sel.Name)
			}
		}
		return true
	})
}
