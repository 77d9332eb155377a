//go:build linux

package chaos

import (
	"embed"
	"strings"
)

//go:embed scenarios
var builtin embed.FS

// Builtin is a scenario that comes with the program.
type Builtin struct {
	Name    string `json:"name"`
	Summary string `json:"summary"` // the first line of Text
	Text    string `json:"text"`
}

// Builtins returns the built-in scenarios, sorted by name. With them, chorale-chaos can list scenarios and run one by
// name, without any files beside its binary.
func Builtins() (out []Builtin) {
	entries, _ := builtin.ReadDir("scenarios") // embedded files can't fail
	for _, e := range entries {
		text, _ := builtin.ReadFile("scenarios/" + e.Name())
		first, _, _ := strings.Cut(string(text), "\n")
		out = append(out, Builtin{strings.TrimSuffix(e.Name(), ".chaos"), strings.TrimPrefix(first, "# "), string(text)})
	}
	return out
}
