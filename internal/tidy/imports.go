package tidy

import (
	"slices"
	"strconv"
	"strings"
)

// module is the prefix of all import paths of the project.
const module = "chorale/"

// mayImport lists what each top-level directory may import, lowest layer first. Each may also
// import its own packages. Tests may import anything.
var mayImport = map[string][]string{
	"topic":     {},
	"retention": {"topic", "internal/strictjson"},
	"access":    {"topic", "internal/strictjson"},
	"message":   {},
	"disk":      {},

	"tip":      {"topic", "message", "internal/memory"},
	"segments": {"topic", "message", "disk", "internal/memory"},

	"membership": {"topic", "message", "disk", "tip", "segments", "raftfsm"},
	"api":        {},
	"certs":      {"api", "internal/bom"},
	"raftfsm":    {"access", "topic", "retention", "message", "disk", "tip", "segments", "internal/strictjson"},
	"recovery":   {"topic", "retention", "message", "disk", "tip", "segments"},
	"objects":    {"message", "disk", "segments"},
	"compactor":  {"topic", "retention", "message", "disk", "segments"},

	"node":   {"objects", "access", "topic", "retention", "message", "disk", "tip", "segments", "membership", "api", "certs", "raftfsm", "recovery", "compactor", "internal/memory", "internal/pace", "internal/verify"},
	"client": {"api", "message", "topic", "retention", "internal/verify"},
	"backup": {"objects", "disk", "segments", "raftfsm"},

	"clients": {},
	"deploy":  {},

	"bench": {"topic", "message", "disk", "tip", "segments", "objects", "compactor", "api", "client", "internal/tsv", "internal/procs"},
	"cmd":   {"objects", "topic", "retention", "message", "disk", "segments", "compactor", "api", "certs", "node", "client", "backup", "bench", "jepsen", "internal/tsv", "internal/bom"},

	"jepsen":              {"api", "client", "message", "topic", "internal/tsv", "internal/procs"},
	everywhere:            {},
	"internal/memory":     {},
	"internal/pace":       {},
	"internal/strictjson": {},
	"internal/bom":        {},
	"internal/tidy":       {},
	"internal/verify":     {"api", "message", "topic", "retention"},
	"internal/container":  {},
	"internal/doctest":    {"internal/procs"},
	"internal/tsv":        {"topic", "internal/bom"},
	"internal/procs":      {"api", "certs", "client", "disk"},
	"internal/demo":       {"api", "client", "message", "topic", "internal/tsv", "internal/procs"},
}

// everywhere is the package that all directories may import.
const everywhere = "internal/wait"

// The simulation runs whole nodes inside the test process, so it may import anything.
const simulation = "jepsen/sim/"

// topOf returns the top-level directory of a path. For paths in internal, it includes the subdirectory.
func topOf(path string) string {
	parts := strings.SplitN(path, "/", 3)
	if parts[0] == "internal" && len(parts) > 1 {
		return parts[0] + "/" + parts[1]
	}
	return parts[0]
}

func (t *tree) checkImports(f file) {
	allowed, known := mayImport[f.top]
	if !known {
		t.reportAt(f.path, "directory %q is missing from the import table (internal/tidy/imports.go)", f.top)
		return
	}
	if f.test || strings.HasPrefix(f.path, simulation) {
		return
	}
	for _, spec := range f.ast.Imports {
		path, _ := strconv.Unquote(spec.Path.Value)
		path, own := strings.CutPrefix(path, module)
		if top := topOf(path); own && top != f.top && top != everywhere && !slices.Contains(allowed, top) {
			t.report(spec.Pos(), "%s must not import %s: see the import table (internal/tidy/imports.go)", f.top, top)
		}
	}
}
