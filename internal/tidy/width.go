package tidy

import (
	"fmt"
	"go/ast"
	"strings"
	"unicode/utf8"
)

// maxColumns limits the width of a line of Go. A tab counts as one column.
const maxColumns = 120

// checkWidth reports long lines. Strings of several lines are exempt, because a line break would change them.
func (t *tree) checkWidth(path, src string, parsed *ast.File) {
	exempt := map[int]bool{}
	for n := range ast.Preorder(parsed) {
		if text, ok := n.(*ast.BasicLit); ok && strings.Contains(text.Value, "\n") {
			for line := t.fset.Position(n.Pos()).Line; line <= t.fset.Position(n.End()).Line; line++ {
				exempt[line] = true
			}
		}
	}

	for i, line := range strings.Split(src, "\n") {
		if n := utf8.RuneCountInString(line); n > maxColumns && !exempt[i+1] {
			t.reportAt(fmt.Sprintf("%s:%d", path, i+1), "the line has %d columns: wrap it at %d", n, maxColumns)
		}
	}
}
