package tidy

import (
	"go/ast"
	"slices"
	"strconv"
	"strings"
)

var (
	// deterministic lists the directories that must not use the clock or randomness, so results depend only on the input.
	deterministic = []string{"access", "topic", "retention", "message", "tip", "segments", "recovery", "raftfsm", "compactor"}

	// withoutFiles lists the directories that must not import os. Code that needs files takes a disk.FS.
	withoutFiles = append([]string{"membership", "api"}, deterministic...)

	// withGoroutines lists the directories that may start goroutines outside of tests.
	withGoroutines = []string{"node", "membership", "objects", "client", "bench", "jepsen", "cmd", "internal/procs"}

	// withDurableDirectories lists the packages that must use disk.OS(dir).MkdirAll, which syncs the parent directories.
	withDurableDirectories = []string{"node", "backup"}

	// clock lists, by package, the functions that read the clock or wait for time to pass.
	clock = map[string][]string{
		"time": {"Now", "Since", "Until", "After", "AfterFunc", "NewTimer", "NewTicker", "Tick", "Sleep"},
		"wait": {"Sleep", "Until", "Retry"},
	}
)

func (t *tree) checkCalls(f file) {
	pure := !f.test && slices.Contains(deterministic, f.top)
	for _, spec := range f.ast.Imports {
		path, _ := strconv.Unquote(spec.Path.Value)
		if pure && (strings.HasPrefix(path, "math/rand") || path == "crypto/rand") {
			t.report(spec.Pos(), "%s must not import %s: its results depend on its input alone", f.top, path)
		}
		if path == "os" && !f.test && slices.Contains(withoutFiles, f.top) {
			t.report(spec.Pos(), "%s must not import os: use a disk.FS", f.top)
		}
	}
	// With testing/synctest time is virtual, so Sleep costs nothing.
	maySleep := !f.test || f.top == "jepsen" || f.imports("testing/synctest")
	ast.Inspect(f.ast, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GoStmt:
			if !f.test && !slices.Contains(withGoroutines, f.top) {
				t.report(n.Pos(), "%s must not start goroutines: offer a blocking Run(ctx) error instead", f.top)
			}
		case *ast.SelectorExpr:
			x, ok := n.X.(*ast.Ident)
			if ok && x.Name == "os" && strings.HasPrefix(n.Sel.Name, "Mkdir") && !f.test && slices.Contains(withDurableDirectories, f.top) {
				t.report(n.Pos(), "%s must not call os.%s: use disk.OS(dir).MkdirAll, or a crash can lose the directory", f.top, n.Sel.Name)
			}
			if !ok || !slices.Contains(clock[x.Name], n.Sel.Name) {
				return true
			}
			if pure {
				t.report(n.Pos(), "%s must not call %s.%s: take the time as an argument", f.top, x.Name, n.Sel.Name)
			}
			if !maySleep && n.Sel.Name == "Sleep" {
				t.report(n.Pos(), "time.Sleep in a test: wait for the event, or use testing/synctest")
			}
		}
		return true
	})
}
