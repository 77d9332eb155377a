package tidy

import (
	"go/ast"
	"regexp"
	"strings"
)

// reservedName matches a string literal that begins with one of Chorale's own topics.
var reservedName = regexp.MustCompile("^[\"`]_(audit|deletions)[\"`/]")

// checkReserved keeps the rules for reserved names in one package. Tests and the models in jepsen have their own, so
// that they can disagree.
//
// This lint rule exists because such names have special cases: ** doesn't match them, and clients can't publish to
// them. Code that tests for the underscore itself would easily miss one.
func (t *tree) checkReserved(f file) {
	if f.test || f.pkg == "internal/topic" || f.pkg == "internal/tidy" || strings.HasPrefix(f.pkg, "jepsen") {
		return
	}
	ast.Inspect(f.ast, func(n ast.Node) bool {
		if reservedName.MatchString(literal(n)) || testsUnderscore(n) {
			t.report(n.Pos(), "%s must not spell reserved names: use internal/topic", f.pkg)
		}
		return true
	})
}

// testsUnderscore reports whether n is like HasPrefix(name, "_") or name[0] == '_'.
func testsUnderscore(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.CallExpr:
		function, ok := n.Fun.(*ast.SelectorExpr)
		return ok && strings.HasSuffix(function.Sel.Name, "Prefix") && len(n.Args) == 2 && literal(n.Args[1]) == `"_"`
	case *ast.BinaryExpr:
		element, ok := n.X.(*ast.IndexExpr)
		return ok && literal(element.Index) == "0" && literal(n.Y) == "'_'"
	}
	return false
}

// literal returns the source text of a literal, or "" for any other node.
func literal(n ast.Node) string {
	if l, ok := n.(*ast.BasicLit); ok {
		return l.Value
	}
	return ""
}
