package where

import (
	"cel.dev/cel-go/common/operators"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"
	"cel.dev/cel-go/interpreter"
)

// This file makes ==, != and "in" fail for a wrong type, as > does. In CEL, values of different types are just unequal.
// So json.customer == 42 would silently leave out {"customer":"42"}, and != would deliver it.

// strictEquality replaces the three operators. The calls with the IDs in ofNames compare the name of a topic.
func (tl *tally) strictEquality(ofNames map[int64]bool) interpreter.InterpretableDecoratorV2 {
	return func(step interpreter.InterpretableV2) (interpreter.InterpretableV2, error) {
		call, ok := step.(interpreter.InterpretableCall)
		if !ok {
			return step, nil
		}

		c := comparer{tally: tl, ofNames: ofNames[call.ID()]}
		var operator func(a, b ref.Val) ref.Val
		switch call.Function() {
		case operators.Equals:
			operator = c.equal
		case operators.NotEquals:
			operator = c.notEqual
		case operators.In:
			_, c.constantList = call.Args()[1].(interpreter.InterpretableConstructor)
			operator = c.in
		default:
			return step, nil
		}
		return interpreter.NewCall(call.ID(), call.Function(), call.OverloadID(), call.Args(),
			func(args ...ref.Val) ref.Val { return operator(args[0], args[1]) }), nil
	}
}

// comparer has the operators. Each returns true, false or an error.
type comparer struct {
	tally        *tally // needed only with ofNames
	ofNames      bool   // two spellings of a text are equal
	constantList bool   // the right side of "in" is written in the predicate
}

// kindOf returns the same for two values that can be equal.
func kindOf(v ref.Val) string {
	if t := v.Type(); t == types.IntType || t == types.UintType || t == types.DoubleType {
		return "number"
	}
	return v.Type().TypeName()
}

func mismatch(a, b string) ref.Val { return types.NewErr("a %s is compared with a %s", a, b) }

// equal lets any value be compared with null. In a list or an object, the first difference decides.
func (c comparer) equal(a, b ref.Val) ref.Val {
	switch {
	case isNull(a) || isNull(b):
		return types.Bool(isNull(a) && isNull(b))
	case kindOf(a) != kindOf(b):
		return mismatch(kindOf(a), kindOf(b))
	}

	switch a := a.(type) {
	case traits.Mapper:
		return c.equalMaps(a, b.(traits.Mapper))
	case traits.Lister:
		return c.equalLists(a, b.(traits.Lister))
	case types.String:
		other := b.(types.String)
		return types.Bool(a == other || (c.ofNames && c.tally.sameName(string(a), string(other))))
	}
	return types.Equal(a, b)
}

func (c comparer) equalMaps(a, b traits.Mapper) ref.Val {
	if a.Size() != b.Size() {
		return types.False
	}

	for keys := a.Iterator(); keys.HasNext() == types.True; {
		key := keys.Next()
		value, ok := b.Find(key)
		if !ok {
			return types.False
		}
		if result := c.equal(a.Get(key), value); result != types.True {
			return result
		}
	}
	return types.True
}

func (c comparer) equalLists(a, b traits.Lister) ref.Val {
	own, others := a.Iterator(), b.Iterator()
	for own.HasNext() == types.True && others.HasNext() == types.True {
		if result := c.equal(own.Next(), others.Next()); result != types.True {
			return result
		}
	}
	return types.Bool(own.HasNext() == others.HasNext())
}

func (c comparer) notEqual(a, b ref.Val) ref.Val {
	result := c.equal(a, b)
	if equal, ok := result.(types.Bool); ok {
		return !equal
	}
	return result
}

// in looks for a value among the elements of a list, or the keys of a map. If it finds none, an element of another type
// is an error. The exception is a constant list that also has the value's type: json.id in [7, "7"] accepts both.
func (c comparer) in(value, container ref.Val) ref.Val {
	if keys, ok := container.(traits.Mapper); ok {
		if value.Type() != types.StringType {
			return mismatch(kindOf(value), "key, which is a string")
		}
		return keys.Contains(value)
	}
	list, ok := container.(traits.Lister)
	if !ok {
		return types.NewErr("a %s has no elements", kindOf(container))
	}

	var failure ref.Val
	expected := false
	for elements := list.Iterator(); elements.HasNext() == types.True; {
		element := elements.Next()
		sameKind := kindOf(value) == kindOf(element)
		if failure != nil && !sameKind { // a second error would only cost time
			continue
		}

		result := c.equal(value, element)
		if result == types.True {
			return result
		}
		if types.IsError(result) {
			failure = result
		}
		expected = expected || (c.constantList && sameKind)
	}

	if failure == nil || expected {
		return types.False
	}
	return failure
}
