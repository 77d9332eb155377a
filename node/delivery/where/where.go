// Package where evaluates the predicate of a search: an expression in CEL, the Common Expression Language, that selects
// messages by their topic, headers and payload.
//
// Any subscriber can send a predicate, so the package bounds what one costs. The unit of cost is a byte examined, as in
// the quota for reads. See node/recovery/DESIGN.md.
package where

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"
	"unsafe"

	"chorale/internal/message"

	"cel.dev/cel-go/cel"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"
	"cel.dev/cel-go/interpreter"
)

const (
	// MaxBytes limits the text of a predicate.
	MaxBytes = 4096
	// MaxCost limits the cost of a predicate for one message, in bytes examined.
	MaxCost = 64 << 20

	maxNodes = 1000 // of the syntax tree
	maxDepth = 32   // of the parser's recursion
)

// ErrTooCostly means that a predicate has exceeded MaxCost, so it is unknown whether the message matches.
var ErrTooCostly = errors.New("the condition takes too much work for this message")

// environment declares what a predicate can use. It lacks the macros that build lists.
var environment = sync.OnceValue(func() *cel.Env {
	headersType := cel.MapType(cel.StringType, cel.StringType)
	env, err := cel.NewEnv(
		cel.Variable("topic", cel.StringType),
		cel.Variable("levels", cel.ListType(cel.StringType)),
		cel.Variable("headers", headersType),
		cel.Variable("payload", cel.StringType),
		cel.Variable("json", cel.DynType),
		cel.Variable("seq", cel.IntType),
		cel.Variable("time", cel.TimestampType),
		cel.Variable("publisher", cel.StringType),
		cel.Function(containerGuard,
			cel.Overload("container_dyn", []*cel.Type{cel.DynType}, cel.DynType, cel.UnaryBinding(wantContainer))),
		cel.Function(mentionsFunction,
			cel.MemberOverload("string_mentions", []*cel.Type{cel.StringType, cel.StringType}, cel.BoolType)),
		cel.Function(includesFunction,
			cel.MemberOverload("headers_includes", []*cel.Type{headersType, cel.StringType, cel.StringType}, cel.BoolType)),
		cel.ClearMacros(),
		cel.Macros(cel.HasMacro, cel.AllMacro, cel.ExistsMacro),
		cel.CrossTypeNumericComparisons(true),
		cel.ParserRecursionLimit(maxDepth),
		cel.ASTValidators(cel.ValidateDurationLiterals(), cel.ValidateTimestampLiterals()),
	)
	if err != nil {
		panic(err) // the declarations are constant
	}
	return env
})

// Predicate is a compiled expression. Only one goroutine may use it at a time.
type Predicate struct {
	program cel.Program
	tally   tally
	input   input
	bytes   int64
	results *Results // can be nil
}

// Compile checks a predicate and prepares it for Match. An error is one line for the author of the predicate.
func Compile(text string) (*Predicate, error) {
	if len(text) > MaxBytes {
		return nil, fmt.Errorf("the condition has %d bytes: at most %d are allowed", len(text), MaxBytes)
	}

	env := environment()
	parsed, issues := env.Parse(text)
	if issues.Err() != nil {
		return nil, describe(issues)
	}
	ofNames := composeNames(parsed.NativeRep())
	shape, err := checkShape(parsed.NativeRep())
	if err != nil {
		return nil, err
	}

	checked, issues := env.Check(parsed)
	if issues.Err() != nil {
		return nil, describe(issues)
	}
	if err := checkTypes(checked.NativeRep()); err != nil {
		return nil, err
	}
	guardSelections(checked.NativeRep())

	// The tally adds up the cost of an evaluation, and aborts it at MaxCost. "matches" and "contains" can take more than
	// linear time, so they are replaced by versions that pay before they run.
	p := &Predicate{tally: tally{pass: int64(shape.nodes) * stepCost}, bytes: shape.bytes()}
	p.input.tally = &p.tally
	p.program, err = env.Program(checked, cel.CostTracking(&p.tally),
		cel.OptimizeRegex(p.tally.matcher(shape.patterns)), cel.CustomDecoratorV2(p.tally.payForContains),
		cel.CustomDecoratorV2(p.tally.implementShown), cel.CustomDecoratorV2(p.tally.strictEquality(ofNames)))
	if err != nil {
		return nil, err
	}
	return p, nil
}

// describe returns the first problem that CEL has found.
func describe(issues *cel.Issues) error {
	first := issues.Errors()[0]
	text, _, _ := strings.Cut(first.Message, " (in container")
	text, _, _ = strings.Cut(text, " expecting {")
	if strings.HasPrefix(text, "undeclared reference") {
		text += ": the variables are topic, levels, headers, payload, json, seq, time and publisher, " +
			"and the macros are has, all and exists"
	} else if strings.Contains(text, "at: '=") {
		text += ": compare with =="
	}
	return errorAt(first.Location, "%s", strings.ReplaceAll(text, "\n", " "))
}

// Bytes estimates the memory that the predicate holds.
func (p *Predicate) Bytes() int64 { return p.bytes }

// OnStep makes Match call step between short pieces of its work, also if they belong to different messages. A search
// yields its processor there. After step has returned an error, Match returns only that.
func (p *Predicate) OnStep(step func() error) { p.tally.step = step }

// ReportTo makes Match add its results to r, which warns of a predicate that fails for every message.
func (p *Predicate) ReportTo(r *Results) { p.results = r }

// Match reports whether the predicate is true for a valid record, and what that has cost. A message doesn't match if
// it lacks a value that the predicate needs. The error wraps ErrUndecided, is ErrTooCostly, or comes from OnStep.
func (p *Predicate) Match(name string, r message.Record) (matches bool, cost int64, err error) {
	p.tally.spent = p.tally.pass
	p.input.topic = name
	p.input.record = r
	result, _, failure := p.program.Eval(&p.input)
	parsed, failures := p.input.json, p.tally.failures
	p.input = input{tally: &p.tally} // don't keep the record in memory
	p.tally.failures.first, p.tally.failures.null = nil, false

	p.tally.advance(p.tally.pass)
	if p.tally.stopped != nil {
		return false, min(p.tally.spent, MaxCost), p.tally.stopped
	}
	if p.tally.spent > MaxCost {
		return false, MaxCost, ErrTooCostly
	}

	if p.results != nil {
		p.results.add(r.Seq(), result, failure)
	}
	if _, decided := result.(types.Bool); !decided {
		err = failures.undecided(r.Payload(), parsed, result, failure)
	}
	return result == types.True, p.tally.spent, err
}

// input provides the variables of one message. It decodes only those that the predicate reads.
type input struct {
	tally                            *tally
	topic                            string
	record                           message.Record
	levels, headers, json, publisher ref.Val
}

// Parent implements interpreter.Activation.
func (*input) Parent() interpreter.Activation { return nil }

// ResolveName implements interpreter.Activation.
func (in *input) ResolveName(name string) (any, bool) {
	switch name {
	case "topic":
		return types.String(in.tally.compose(in.topic)), true
	case "payload":
		return types.String(view(in.record.Payload())), true
	case "seq":
		return types.Int(in.record.Seq()), true
	case "time":
		return types.Timestamp{Time: time.Unix(0, in.record.Time()).UTC()}, true
	case "publisher":
		if in.publisher == nil {
			value, others := in.record.Publisher()
			in.tally.spend(int64(len(others)))
			in.publisher = types.String(view(value))
		}
		return in.publisher, true
	case "levels":
		if in.levels == nil {
			in.tally.spend(int64(len(in.topic)))
			in.levels = types.NewStringList(types.DefaultTypeAdapter, strings.Split(in.tally.compose(in.topic), "/"))
		}
		return in.levels, true
	case "headers":
		if in.headers == nil {
			in.headers = in.decodeHeaders()
		}
		return in.headers, true
	case "json":
		if in.json == nil {
			in.json = parseJSON(in.tally, in.record.Payload())
		}
		return in.json, true
	}
	return nil, false
}

// view returns b as a string without copying it. No value of an evaluation outlives Match.
func view(b []byte) string { return unsafe.String(unsafe.SliceData(b), len(b)) }

func (in *input) decodeHeaders() ref.Val {
	values := map[string]string{}
	in.record.EachHeader(func(key string, value []byte) bool {
		in.tally.spend(4*stepCost + int64(len(key)))
		values[key] = view(value)
		return true
	})
	return headerMap{types.NewStringStringMap(types.DefaultTypeAdapter, values), in.tally, in.record}
}

// headerMap charges for the keys that a predicate looks up, because CEL doesn't count an index as a call.
type headerMap struct {
	traits.Mapper
	tally  *tally
	record message.Record
}

// Find implements traits.Mapper.
func (h headerMap) Find(key ref.Val) (ref.Val, bool) {
	h.tally.spend(sizeOf(key))
	return h.Mapper.Find(key)
}
