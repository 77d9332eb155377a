package where

import (
	"strings"
	"unicode"

	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/overloads"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"
	"cel.dev/cel-go/interpreter"
)

// Any subscriber can send a predicate for a search, in the Common Expression Language (CEL). This file measures its
// work for one message, so that it can't occupy a processor, and so that the read quota can be charged.

// The prices of work, in bytes examined. Each unit takes a few nanoseconds; see BenchmarkCostliest.
const (
	stepCost     = 32       // a node of the syntax tree, or an element of a list or a map
	allocateCost = 4        // a byte of new memory, so a message can take at most MaxCost / 4 and one more value
	zoneCost     = 16 << 10 // loading a time zone
	compareBytes = 64       // how many bytes a comparison of two strings passes for the cost of 1
)

const (
	// stepEvery is the cost after which the tally calls tally.step.
	stepEvery = 16 << 10
	// A pattern that costs more than longMatch runs in a slower way that can be interrupted.
	longMatch = 4 << 20
)

// tally adds up the cost of one evaluation, and aborts it at MaxCost.
//
// CEL has a cost model of its own, but it doesn't bound the work. It charges 1 for a call whose types are only known at
// run time, such as json.a + json.b, and it charges for a regular expression after running it.
type tally struct {
	pass  int64 // the cost of visiting each node of the syntax tree once
	spent int64

	failures failures // the tally sees each call, so it also collects their errors

	step      func() error // lets other work run, and fails if the search must stop
	sinceStep int64
	stopped   error // from step
}

func (tl *tally) spend(cost int64) {
	tl.spent += cost
	if tl.spent > MaxCost {
		panic(interpreter.EvalCancelledError{Cause: interpreter.CostLimitExceeded}) // Program.Eval recovers
	}

	tl.advance(cost)
	if tl.stopped != nil {
		panic(interpreter.EvalCancelledError{Cause: interpreter.ContextCancelled})
	}
}

// advance calls tl.step if that is due.
func (tl *tally) advance(cost int64) {
	tl.sinceStep += cost
	if tl.sinceStep >= stepEvery && tl.step != nil && tl.stopped == nil {
		tl.sinceStep = 0
		tl.stopped = tl.step()
	}
}

// CallCost implements cost.ActualCostEstimator. CEL calls it after each function and operator. No function takes more
// than linear time in its arguments, except for "matches" and "contains".
func (tl *tally) CallCost(function, _ string, args []ref.Val, result ref.Val) *uint64 {
	switch {
	case function == operators.NotStrictlyFalse: // once in each iteration of "all" and "exists"
		tl.spend(tl.pass)
	case function == operators.Add && result.Type() == types.ListType: // hidden from checkTypes by dyn()
		tl.spend(MaxCost) // joining lists is forbidden, because it can build huge values
	case isTimeGetter(function) && len(args) == 2:
		tl.spend(zoneCost)
	}

	for _, arg := range args {
		tl.spend(sizeOf(arg))
	}
	if failed, ok := result.(*types.Err); ok {
		tl.failures.add(args, failed)
	}
	if t := result.Type(); t == types.StringType || t == types.BytesType {
		tl.spend(allocateCost * sizeOf(result))
	} else if t == types.ErrType && len(args) > 0 { // the error may quote its argument
		tl.spend(allocateCost * sizeOf(args[0]))
	}
	return &noCost
}

// noCost keeps CEL from computing a cost of its own.
var noCost uint64

// sizeOf returns the cost of reading a value once.
func sizeOf(v ref.Val) int64 {
	switch v := v.(type) {
	case types.String:
		return int64(len(v))
	case types.Bytes:
		return int64(len(v))
	case *object, *array:
		return 0 // they charge for what is read
	case traits.Sizer:
		return stepCost * int64(v.Size().(types.Int))
	}
	return 0
}

// matcher replaces the function "matches" with one that pays for its worst case in advance.
func (tl *tally) matcher(patterns map[string]pattern) *interpreter.RegexOptimization {
	replace := func(call interpreter.InterpretableCall, text string) (interpreter.InterpretableCall, error) {
		p := patterns[text]
		return interpreter.NewCall(call.ID(), call.Function(), call.OverloadID(), call.Args(), func(args ...ref.Val) ref.Val {
			subject, ok := args[0].(types.String)
			if !ok {
				return types.NoSuchOverloadErr()
			}

			cost := int64(len(subject)+1) * int64(p.instructions)
			// A long text would cost too much in a large payload, but it needs no automaton.
			if p.folded != "" && cost > longMatch && p.instructions > allocateCost {
				tl.spend(allocateCost*int64(len(subject)) + containsCost(len(subject), len(p.folded)))
				return types.Bool(strings.Contains(fold(string(subject)), p.folded))
			}

			tl.spend(cost)
			if cost > longMatch {
				return types.Bool(p.MatchReader(&steppedText{strings.NewReader(string(subject)), tl, int64(p.instructions)}))
			}
			return types.Bool(p.MatchString(string(subject)))
		}), nil
	}
	return &interpreter.RegexOptimization{Function: overloads.Matches, RegexIndex: 1, Factory: replace}
}

// fold replaces each letter with the lowest of its cases, so that two texts are equal if (?i) takes them for equal.
func fold(text string) string {
	return strings.Map(func(r rune) rune {
		if r <= unicode.MaxASCII {
			return unicode.ToUpper(r)
		}
		lowest := r
		for other := unicode.SimpleFold(r); other != r; other = unicode.SimpleFold(other) {
			lowest = min(lowest, other)
		}
		return lowest
	}, text)
}

// steppedText is the subject of a long match. It ends early if the evaluation is stopped.
type steppedText struct {
	text     *strings.Reader
	tally    *tally
	runeCost int64
}

// ReadRune implements io.RuneReader.
func (t *steppedText) ReadRune() (rune, int, error) {
	t.tally.advance(t.runeCost)
	if t.tally.stopped != nil {
		return 0, 0, t.tally.stopped
	}
	return t.text.ReadRune()
}

// payForContains replaces the function "contains" with one that pays for its worst case in advance. To find a long
// string, Go uses a rolling hash with a fixed prime. A payload can make that hash collide at every offset.
func (tl *tally) payForContains(step interpreter.InterpretableV2) (interpreter.InterpretableV2, error) {
	call, ok := step.(interpreter.InterpretableCall)
	if !ok || call.Function() != overloads.Contains {
		return step, nil
	}

	return interpreter.NewCall(call.ID(), call.Function(), call.OverloadID(), call.Args(), func(args ...ref.Val) ref.Val {
		text, isText := args[0].(types.String)
		part, isPart := args[1].(types.String)
		if !isText || !isPart {
			return types.NoSuchOverloadErr()
		}
		tl.spend(containsCost(len(text), len(part)))
		return types.Bool(strings.Contains(string(text), string(part)))
	}), nil
}

// containsCost is the worst case of comparisons for a search, from the lengths of the text and the wanted part.
func containsCost(text, part int) int64 { return int64(max(text-part, 0)) * int64(part/compareBytes) }
