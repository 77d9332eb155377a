package where

import (
	"fmt"

	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
)

// Results notices a predicate that fails for every message. Some failures are normal, because a subtree mixes kinds of
// messages. But json.pnl finds nothing if the field is called PnL, and that must not look like an answer.
//
// The zero value is ready to use.
type Results struct {
	decided bool   // the predicate was true or false for a message
	warning string // about the first failure
}

// add takes the result of a search's predicate for one message. A missing field counts as "no match", so only the
// warning reveals it. One true or false result ends the warning for good.
func (r *Results) add(seq uint64, result ref.Val, failure error) {
	if _, ok := result.(types.Bool); ok {
		r.decided = true
		r.warning = ""
	}
	if r.decided || r.warning != "" {
		return
	}

	why := "the result is neither true nor false"
	if failure != nil {
		why = failure.Error() // it can have any bytes of the message, so it is quoted
	}
	r.warning = fmt.Sprintf("the condition has failed for every message so far, as for seq %d with %.200q: "+
		"check its names and types, or use has() for a field that can be missing", seq, why)
}

// Warning returns a text for the author of the predicate if there were messages, and it has failed for all. Otherwise
// it returns "".
func (r *Results) Warning() string { return r.warning }
