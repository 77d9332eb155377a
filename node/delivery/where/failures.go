package where

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
)

// This file tells a message that lacks a value from one that a predicate can't judge. CEL fails for both. But a subtree
// mixes kinds of messages, so json.total > 100 is simply false for {"state":"new"} and for {"total":null}. For
// {"total":"300"}, nobody knows what the author wants, and leaving the message out would be a silent loss.

// ErrUndecided means that a predicate can't judge a message, for example because a value has the wrong type.
var ErrUndecided = errors.New("the condition can't judge this message")

// failures has what went wrong in the calls of one evaluation. The result alone isn't enough: if both sides of || fail,
// CEL returns only the left error, so a missing field would hide a wrong type.
type failures struct {
	first error // of a call that had all its arguments
	null  bool  // a call has failed for a null
}

func (f *failures) add(args []ref.Val, result *types.Err) {
	switch {
	case slices.ContainsFunc(args, types.IsError): // the call only passes that error on
	case slices.ContainsFunc(args, isNull):
		f.null = true
	case f.first == nil:
		f.first = result
	}
}

func isNull(v ref.Val) bool { return v.Type() == types.NullType }

// isMissing reports whether an error is about an absent key or index. CEL doesn't export their type.
func isMissing(err error) bool {
	return err != nil && (strings.HasPrefix(err.Error(), "no such key") || strings.HasPrefix(err.Error(), "index "))
}

// containerGuard is the name of the function wantContainer. No predicate can spell it.
const containerGuard = "@container"

// wantContainer returns its argument, unless that is a string, a number or another value that can have no fields.
func wantContainer(v ref.Val) ref.Val {
	if t := v.Type(); t == types.MapType || t == types.ListType || isNull(v) {
		return v
	}
	return types.NewErr("a %s has no fields or elements", v.Type().TypeName())
}

// guardSelections turns x.f into @container(x).f, and x[i] likewise.
// CEL itself reports "no such key" for a field of a string, as if an object lacked that field. has(x.f) stays false.
func guardSelections(checked *ast.AST) {
	nodes, id := ast.NewExprFactory(), ast.MaxID(checked)
	guard := func(x ast.Expr) ast.Expr {
		id++
		return nodes.NewCall(id, containerGuard, x)
	}

	ast.PostOrderVisit(checked.Expr(), ast.NewExprVisitor(func(e ast.Expr) {
		switch {
		case e.Kind() == ast.SelectKind && !e.AsSelect().IsTestOnly():
			e.SetKindCase(nodes.NewSelect(e.ID(), guard(e.AsSelect().Operand()), e.AsSelect().FieldName()))
		case e.Kind() == ast.CallKind && e.AsCall().FunctionName() == operators.Index:
			args := e.AsCall().Args()
			e.SetKindCase(nodes.NewCall(e.ID(), operators.Index, guard(args[0]), args[1]))
		}
	}))
}

// undecided explains why an evaluation is neither true nor false. It returns nil if only values are missing.
// parsed is the variable json, or nil if the predicate hasn't read it.
func (f *failures) undecided(payload []byte, parsed, result ref.Val, err error) error {
	notJSON := parsed != nil && types.IsError(parsed)
	switch {
	case notJSON && len(payload) > 0: // an empty payload just lacks all fields
		return fmt.Errorf("%w, because %w", ErrUndecided, errNotJSON)
	case f.first != nil:
		err = f.first
	case notJSON || f.null || isMissing(err) || (err == nil && isNull(result)):
		return nil
	case err == nil:
		return fmt.Errorf("%w, because its result is neither true nor false", ErrUndecided)
	}

	// The text can have any bytes of the message, so it is quoted.
	return fmt.Errorf("%w, because a value has the wrong type or form (%.200q)", ErrUndecided, err.Error())
}
