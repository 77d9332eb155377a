package tidy

import (
	"go/ast"
	"go/token"
	"regexp"
	"slices"
)

// textReaders lists the folders and files that may look at the text of an error.
var textReaders = []string{
	// They read logs, and the output of other programs.
	"jepsen", "cmd/chorale-chaos",
	// The errors come from a library that has no types for them, or that has turned them into text.
	"internal/disk/shortage.go", "internal/strictjson", "node/consensus/raftlog", "node/consensus/calls.go",
	"node/delivery/where/failures.go",
	// They only adapt a text for people, and decide nothing by it.
	"cmd/internal/cli/endpoint.go", "node/replica/datadir/salvage.go", "node/service/peers/forward.go",
	"node/replica/progress.go",
}

// readsText matches the functions of the packages strings and regexp that search or cut a text.
var readsText = regexp.MustCompile(
	`^(Contains|Has(Pre|Suf)fix|Cut|Trim|Replace|(Last)?Index|Split|(Match|Find)\w*String)`)

// checkErrorTexts finds code that compares, searches or cuts the result of a method Error. Texts may change.
func (t *tree) checkErrorTexts(f file) {
	if f.test || within(f.path, textReaders...) {
		return
	}

	ast.Inspect(f.ast, func(n ast.Node) bool {
		var operands []ast.Expr
		switch n := n.(type) {
		case *ast.BinaryExpr:
			if n.Op == token.EQL || n.Op == token.NEQ {
				operands = []ast.Expr{n.X, n.Y}
			}
		case *ast.SwitchStmt:
			operands = []ast.Expr{n.Tag}
		case *ast.CallExpr:
			if callee, ok := n.Fun.(*ast.SelectorExpr); ok && readsText.MatchString(callee.Sel.Name) {
				operands = n.Args
			}
		}

		if slices.ContainsFunc(operands, isErrorText) {
			t.report(n.Pos(), "the text of an error may change: give the error a type, and use errors.Is or errors.AsType")
		}
		return true
	})
}

func isErrorText(e ast.Expr) bool {
	switch e := e.(type) {
	case *ast.BinaryExpr:
		return e.Op == token.ADD && (isErrorText(e.X) || isErrorText(e.Y))
	case *ast.CallExpr:
		method, ok := e.Fun.(*ast.SelectorExpr)
		return ok && method.Sel.Name == "Error" && len(e.Args) == 0
	}
	return false
}
