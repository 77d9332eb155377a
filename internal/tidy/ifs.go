package tidy

import (
	"go/ast"
	"slices"
)

// checkIfs finds an if that has a lasting effect before it tests. Readers take such a line for a mere test.
// For example, this lint rule reports "if s.n++; s.n > 3", but allows "if err := f(); err != nil".
func (t *tree) checkIfs(f file) {
	for n := range ast.Preorder(f.ast) {
		if s, ok := n.(*ast.IfStmt); ok && changesMore(s.Init) {
			t.report(s.Pos(), "an if may only set variables before it tests: put this statement on a line of its own")
		}
	}
}

// changesMore reports whether a statement sets anything but variables, or is a call that is made only for its effect.
func changesMore(s ast.Stmt) bool {
	switch s := s.(type) {
	case *ast.AssignStmt:
		return slices.ContainsFunc(s.Lhs, isNoVariable)
	case *ast.IncDecStmt:
		return isNoVariable(s.X)
	case *ast.ExprStmt:
		return true
	}
	return false
}

func isNoVariable(e ast.Expr) bool {
	_, ok := e.(*ast.Ident)
	return !ok
}
