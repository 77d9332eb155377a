package tidy

import (
	"go/ast"
	"slices"
	"strconv"
	"strings"
)

// This file is a lint rule, which a test applies to the whole repository. All nodes must get the same state and files
// from the same log, and the simulation must repeat a run from its seed, on a virtual disk. Clocks, randomness,
// goroutines and direct file access in the core would break that.

// objectStore talks to a service, so the rules for the rest of segments don't apply to it.
const objectStore = "segments/objects"

var (
	// deterministic lists the folders that must not use the clock or randomness, so results depend only on the input.
	deterministic = []string{
		"internal/access", "internal/topic", "internal/retention", "internal/message",
		"tip", "segments", "node/recovery", "raftfsm", "compactor",
	}

	// withoutFiles lists the folders that must not import os. Code that needs files takes a disk.FS.
	withoutFiles = append([]string{"membership", "api"}, deterministic...)

	// withGoroutines lists the folders that may start goroutines outside of tests, unless they are deterministic.
	withGoroutines = []string{"node", "membership", "client", "jepsen", "cmd"}

	// clock lists, by package, the functions that read the clock or wait for time to pass.
	clock = map[string][]string{
		"time": {"Now", "Since", "Until", "After", "AfterFunc", "NewTimer", "NewTicker", "Tick", "Sleep"},
		"wait": {"Sleep", "Until", "Retry"},
	}
)

// checkCalls reports the use of clocks, randomness, files and goroutines in folders that must do without them.
func (t *tree) checkCalls(f file) {
	restricted := !f.test && !within(f.pkg, objectStore)
	pure := restricted && within(f.pkg, deterministic...)

	for _, spec := range f.ast.Imports {
		path, _ := strconv.Unquote(spec.Path.Value)
		if pure && (strings.HasPrefix(path, "math/rand") || path == "crypto/rand") {
			t.report(spec.Pos(), "%s must not import %s: its results depend on its input alone", f.pkg, path)
		}
		if path == "os" && restricted && within(f.pkg, withoutFiles...) {
			t.report(spec.Pos(), "%s must not import os: use a disk.FS", f.pkg)
		}
	}

	// With testing/synctest time is virtual, so Sleep costs nothing. Tests that inject faults let them last for a while.
	maySleep := !f.test || within(f.pkg, "jepsen", "client/suite") || f.imports("testing/synctest")
	ast.Inspect(f.ast, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GoStmt:
			if pure || (restricted && !within(f.pkg, withGoroutines...)) {
				t.report(n.Pos(), "%s must not start goroutines: offer a blocking Run(ctx) error instead", f.pkg)
			}
		case *ast.SelectorExpr:
			x, ok := n.X.(*ast.Ident)
			if ok && x.Name == "os" && strings.HasPrefix(n.Sel.Name, "Mkdir") && !f.test && within(f.pkg, "node") {
				t.report(n.Pos(), "%s must not call os.%s: use disk.OS(dir).MkdirAll, or a crash can lose the directory",
					f.pkg, n.Sel.Name)
			}

			if !ok || !slices.Contains(clock[x.Name], n.Sel.Name) {
				return true
			}
			if pure {
				t.report(n.Pos(), "%s must not call %s.%s: take the time as an argument", f.pkg, x.Name, n.Sel.Name)
			}
			if !maySleep && n.Sel.Name == "Sleep" {
				t.report(n.Pos(), "time.Sleep in a test: wait for the event, or use testing/synctest")
			}
		}
		return true
	})
}
