// Package strictjson encodes and decodes the JSON in the replicated log and in snapshots. It ignores nothing, because a
// node that ignored a field would diverge from the others.
package strictjson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
)

// ErrUnknownField means that the JSON has a field that the Go type lacks.
var ErrUnknownField = errors.New("unknown field")

// Unmarshal is like json.Unmarshal, but refuses unknown fields with an error that wraps ErrUnknownField. A json.Decoder
// doesn't pass its settings on to UnmarshalJSON methods, so these must call Unmarshal, too.
func Unmarshal(b []byte, into any) error {
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(into); err != nil {
		// encoding/json has no type for this error
		if name, ok := strings.CutPrefix(err.Error(), "json: unknown field "); ok {
			return fmt.Errorf("%w %s", ErrUnknownField, name)
		}
		return err
	}

	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("unexpected data after the value")
	}
	return nil
}

// Marshal is like json.Marshal, but doesn't escape characters for HTML. That would make a name such as "<<<" six times
// as long. MarshalJSON methods must call Marshal, too.
func Marshal(v any) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(v)
	return bytes.TrimSuffix(b.Bytes(), []byte("\n")), err
}

// NameBytes returns how many bytes Marshal writes between the quotes of a valid topic or filter. That is at most twice
// its length. Limits on the state count names in this way, so that they also bound the snapshot.
func NameBytes(name string) int {
	n := len(name)
	for _, doubled := range [...]string{`"`, `\`, "\u2028", "\u2029"} {
		n += len(doubled) * strings.Count(name, doubled)
	}
	return n
}
