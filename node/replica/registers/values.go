// Package registers reads and changes the small values that nodes keep in the replicated state. Groups and sign-ins are
// built from them.
//
// Any node can rewrite any register, also during an upgrade. So values follow the rule for commands in
// raftfsm/DESIGN.md: their bytes are pinned, a new field needs a new feature level, and a node neither uses nor
// overwrites a value that it doesn't fully understand.
package registers

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"

	"chorale/internal/strictjson"
	"chorale/node/status/failure"
)

// Each key begins with one of these. docs/reference/formats.md describes the rest, and the values.
const (
	Groups  = "groups/"
	Slots   = "slots/"
	Members = "sessions/"

	DeadLetters = "letters/"
	DeadRoots   = "letterroots/"

	SignIns = "signin/"
)

// ErrNewer means that a value has a field that this version doesn't know. It wraps failure.ErrUnavailable, so that
// clients try another node.
var ErrNewer = fmt.Errorf("%w: a newer version has written this value: upgrade this node", failure.ErrUnavailable)

// Encode returns a value as JSON. It panics if the type has no such form.
func Encode(value any) []byte {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	if err := e.Encode(value); err != nil {
		panic(fmt.Sprintf("registers: encode %T: %v", value, err))
	}
	return bytes.TrimSuffix(b.Bytes(), []byte("\n"))
}

// Decode is the inverse of Encode. If the value has an unknown field, the error wraps ErrNewer. After any error, the
// caller must leave the register as it is.
func Decode(value []byte, into any) error {
	if len(value) == 0 {
		return errors.New("the register is missing")
	}
	err := strictjson.Unmarshal(value, into)
	if errors.Is(err, strictjson.ErrUnknownField) {
		return fmt.Errorf("%w (%w)", ErrNewer, err)
	}
	return err
}
