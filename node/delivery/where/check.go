package where

import (
	"errors"
	"fmt"
	"regexp"
	"regexp/syntax"
	"slices"
	"strconv"
	"strings"
	"time"
	_ "time/tzdata" // the container image has no time zones, and a predicate with one would match nothing
	"unicode"

	"cel.dev/cel-go/common"
	"cel.dev/cel-go/common/ast"
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/overloads"
	"cel.dev/cel-go/common/types"
)

// This file has the checks that Compile adds to those of CEL. checkShape refuses a predicate whose cost couldn't be
// bounded while it runs. checkTypes refuses one that would silently match nothing.
//
// Any subscriber can send a predicate, in the Common Expression Language (CEL). While it runs, a tally adds up its work
// and aborts it at a limit. The fields of a JSON payload have the type "dyn", which CEL checks only at run time.

// These limits apply to all regular expressions of a predicate together.
const (
	maxPatternBytes = 512
	maxInstructions = 1000
	maxRunes        = 20_000  // in the character classes of all instructions
	maxClassWork    = 200_000 // see classWork; it takes a few milliseconds
)

// shape is what checkShape has learned about a predicate.
type shape struct {
	nodes                             int
	patterns                          map[string]pattern
	patternBytes, instructions, runes int
	classWork                         int
}

// pattern is a compiled regular expression. Matching visits each instruction at most once per byte.
type pattern struct {
	*regexp.Regexp
	instructions int
	folded       string // if the pattern is a plain text in any case, such as (?i)timeout, the result of fold for it
}

// bytes estimates the memory of the compiled predicate.
func (s *shape) bytes() int64 { return int64(8<<10 + 512*s.nodes + 256*s.instructions + 16*s.runes) }

func errorAt(place common.Location, format string, args ...any) error {
	text := fmt.Sprintf(format, args...)
	switch {
	case place.Line() > 1:
		return fmt.Errorf("line %d, column %d of the condition: %s", place.Line(), place.Column()+1, text)
	case place.Line() == 1 && place.Column() >= 0:
		return fmt.Errorf("column %d of the condition: %s", place.Column()+1, text)
	}
	return fmt.Errorf("the condition is invalid: %s", text)
}

// walk calls check for each node of the tree, and returns the first error with its place.
func walk(tree *ast.AST, check func(ast.Expr) error) (err error) {
	ast.PreOrderVisit(tree.Expr(), ast.NewExprVisitor(func(e ast.Expr) {
		if err != nil {
			return
		}
		if bad := check(e); bad != nil {
			err = errorAt(tree.SourceInfo().GetStartLocation(e.ID()), "%v", bad)
		}
	}))
	return err
}

// checkShape refuses the expressions whose cost the tally can't bound. A list that contains the same value twice can
// double the work of a comparison, and of the type checker, with each level of nesting.
func checkShape(tree *ast.AST) (*shape, error) {
	s := &shape{patterns: map[string]pattern{}}
	return s, walk(tree, func(e ast.Expr) error {
		s.nodes++
		if s.nodes > maxNodes {
			return fmt.Errorf("there are more than %d operators and operands: use a shorter condition", maxNodes)
		}

		switch e.Kind() {
		case ast.MapKind, ast.StructKind:
			return errors.New("a condition can't build a map or an object: compare the fields one by one")
		case ast.ListKind:
			if slices.ContainsFunc(e.AsList().Elements(), func(e ast.Expr) bool { return e.Kind() != ast.LiteralKind }) {
				return errors.New("a list can only contain constants: join several comparisons with ||")
			}
		case ast.CallKind:
			if call := e.AsCall(); call.FunctionName() == overloads.Matches && len(call.Args()) > 0 {
				return s.addPattern(call.Args()[len(call.Args())-1])
			}
		}
		return nil
	})
}

// addPattern compiles the argument of a call of "matches".
// The pattern must be constant, so that the tally knows its size, and can charge for a match before it runs.
func (s *shape) addPattern(e ast.Expr) error {
	literal, ok := e.AsLiteral().(types.String)
	if !ok {
		return errors.New("the pattern of matches must be a constant string")
	}

	text := string(literal)
	tooLarge := errors.New("the regular expressions are too large: use shorter ones, and lower counts in {}")
	s.patternBytes += len(text)
	if s.patternBytes > maxPatternBytes {
		return tooLarge
	}

	s.classWork += classWork(text)
	if s.classWork > maxClassWork {
		return errors.New(`the character classes are too large: use fewer with \p, and no wide ranges with (?i)`)
	}

	tree, err := syntax.Parse(text, syntax.Perl)
	if err != nil {
		return err
	}
	if expandedSize(tree) > maxInstructions { // don't even compile it
		return tooLarge
	}

	program, err := syntax.Compile(tree.Simplify())
	if err != nil {
		return err
	}
	s.instructions += len(program.Inst)
	for _, instruction := range program.Inst {
		s.runes += len(instruction.Rune)
	}
	if s.instructions > maxInstructions || s.runes > maxRunes {
		return tooLarge
	}

	compiled, err := regexp.Compile(text)
	p := pattern{Regexp: compiled, instructions: len(program.Inst)}
	if tree.Op == syntax.OpLiteral && tree.Flags&syntax.FoldCase != 0 {
		p.folded = fold(string(tree.Rune))
	}
	s.patterns[text] = p
	return err
}

var (
	ignoresCase = regexp.MustCompile(`\(\?[a-zA-Z-]*i`)
	// wideRange matches the end of each range that goes far beyond ASCII. It also matches such text outside of a class.
	wideRange = regexp.MustCompile(`-(?:\\x\{([[:xdigit:]]+)\}|([^[:ascii:]]))`)
)

// classWork estimates how many characters the parser visits for the classes of a pattern. It must judge by the text,
// because parsing can't be interrupted. To ignore case, the parser visits each character of a range. So the six bytes
// of a range from B to U+1E942 take 2 ms.
func classWork(text string) int {
	const tableWork = 10_000 // for copying and sorting a class such as \pL
	work := tableWork * (strings.Count(text, `\p`) + strings.Count(text, `\P`))
	if !ignoresCase.MatchString(text) {
		return work
	}

	lastWithCase := uint64(unicode.CaseRanges[len(unicode.CaseRanges)-1].Hi)
	for _, end := range wideRange.FindAllStringSubmatch(text, -1) {
		hex, literal := end[1], end[2]
		last, _ := strconv.ParseUint(hex, 16, 32) // the parser refuses a number that is too large
		if literal != "" {
			last = uint64([]rune(literal)[0])
		}
		work += int(min(last, lastWithCase))
	}
	return work
}

// expandedSize counts the characters and classes of a regular expression, with all repetitions written out.
func expandedSize(r *syntax.Regexp) int {
	size := 0
	if r.Op == syntax.OpLiteral {
		size = len(r.Rune)
	}
	for _, sub := range r.Sub {
		size += expandedSize(sub)
	}
	if r.Op == syntax.OpRepeat {
		size *= max(r.Min, r.Max)
	}
	return max(size, 1)
}

var arithmetic = []string{operators.Add, operators.Subtract, operators.Multiply, operators.Divide, operators.Modulo}

var comparisons = []string{
	operators.Equals, operators.NotEquals, operators.Less, operators.LessEquals, operators.Greater,
	operators.GreaterEquals,
}

// checkTypes refuses predicates that CEL accepts, but that would fail for every message and so match nothing.
func checkTypes(tree *ast.AST) error {
	kind := func(e ast.Expr) types.Kind { return tree.GetType(e.ID()).Kind() }
	if k := kind(tree.Expr()); k != types.BoolKind && k != types.DynKind {
		return fmt.Errorf("the condition has the type %s, but must be true or false. "+
			`To search for a text, use payload.contains("text")`, tree.GetType(tree.Expr().ID()))
	}

	return walk(tree, func(e ast.Expr) error {
		if e.Kind() != ast.CallKind {
			return nil
		}

		call := e.AsCall()
		var operands []types.Kind
		for _, arg := range call.Args() {
			operands = append(operands, kind(arg))
		}
		has := func(k types.Kind) bool { return slices.Contains(operands, k) }
		name := call.FunctionName()
		computes := slices.Contains(arithmetic, name)
		compares := slices.Contains(comparisons, name)
		switch {
		case computes && has(types.ListKind):
			return errors.New("a condition can't join lists: test each of them")
		case computes && has(types.DynKind) && has(types.IntKind):
			return errors.New("a JSON number is a double, and arithmetic can't mix it with an int: " +
				"write 2.0 instead of 2, or int(json.n)")
		case (computes || compares) && has(types.DynKind) && (has(types.TimestampKind) || has(types.DurationKind)),
			isTimeGetter(name) && kind(call.Target()) == types.DynKind:
			return errors.New("JSON has no times or durations: convert the value with timestamp(json.t) or duration(json.d)")
		case isTimeGetter(name) && len(operands) == 1:
			return checkZone(call.Args()[0])
		}
		return nil
	})
}

// isTimeGetter reports whether a function returns a part of a time, as getHours does. It may take a time zone.
func isTimeGetter(function string) bool { return strings.HasPrefix(function, "get") }

// checkZone refuses a constant that is neither the name of a time zone nor an offset.
func checkZone(e ast.Expr) error {
	name, ok := e.AsLiteral().(types.String)
	if !ok || strings.Contains(string(name), ":") {
		return nil
	}
	if _, err := time.LoadLocation(string(name)); err != nil {
		return fmt.Errorf(`unknown time zone %.40q: use a name such as "Europe/Berlin", or an offset such as "+01:00"`, name)
	}
	return nil
}
