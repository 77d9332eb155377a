package where

import (
	"slices"
	"strings"
	"unicode"

	"chorale/internal/topic"

	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/overloads"
	"cel.dev/cel-go/common/types"
)

// This file lets a predicate find a topic in any Unicode spelling. Otherwise levels[1] == "Zoë" would silently find
// nothing if the author has pasted the name from a file name on macOS, or if an older version has stored it like that.
// The variables topic and levels are composed (NFC), and so is the text that they are compared with. Payloads and
// headers are data, and keep their bytes.

// composeCost is the price of normalizing a byte.
const composeCost = 8

// composeNames composes the constants that a predicate uses together with a name. It returns the IDs of the calls that
// have a name as an operand.
func composeNames(parsed *ast.AST) (calls map[int64]bool) {
	calls = map[int64]bool{}
	variables := map[string]bool{"topic": true, "levels": true}

	var isName func(e ast.Expr) bool
	isName = func(e ast.Expr) bool {
		switch call := e.AsCall(); call.FunctionName() {
		case operators.Index:
			return isName(call.Args()[0])
		case operators.Add, operators.Conditional, overloads.TypeConvertString, overloads.TypeConvertDyn:
			return slices.ContainsFunc(call.Args(), isName)
		}
		return variables[e.AsIdent()]
	}

	nodes := ast.NewExprFactory()
	ast.PreOrderVisit(parsed.Expr(), ast.NewExprVisitor(func(e ast.Expr) {
		if e.Kind() == ast.ComprehensionKind && isName(e.AsComprehension().IterRange()) {
			variables[e.AsComprehension().IterVar()] = true
		}

		operands := e.AsCall().Args()
		if e.AsCall().IsMemberFunction() {
			operands = append(slices.Clip(operands), e.AsCall().Target())
		}
		if !slices.ContainsFunc(operands, isName) {
			return
		}

		calls[e.ID()] = true
		for _, operand := range operands {
			if text, ok := operand.AsLiteral().(types.String); ok {
				operand.SetKindCase(nodes.NewLiteral(operand.ID(), types.String(topic.Compose(string(text)))))
			}
		}
	}))
	return calls
}

// sameName reports whether two texts are spellings of one name.
func (tl *tally) sameName(a, b string) bool {
	const longest = 4 * topic.MaxBytes // no spelling of a name is longer
	return max(len(a), len(b)) <= longest && tl.compose(a) == tl.compose(b)
}

// compose returns a text in NFC. That is free for ASCII.
func (tl *tally) compose(text string) string {
	if strings.ContainsFunc(text, func(r rune) bool { return r > unicode.MaxASCII }) {
		tl.spend(composeCost * int64(len(text)))
		return topic.Compose(text)
	}
	return text
}
