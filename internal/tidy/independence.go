package tidy

import (
	"maps"
	"slices"
	"strconv"
	"strings"
)

// This file is a lint rule, which a test applies to the whole repository. The list of layers in imports.go checks only
// direct imports, and allows a new one if someone moves a row. This rule follows whole chains of imports.

// independent lists packages that must not depend on others, not even through third ones. A name includes the packages
// below it. These rules hold however the layers are ordered.
var independent = []struct {
	packages, of []string
	reason       string
}{
	{
		packages: []string{"raftfsm", "node/consensus", "node/recovery", "node/replica"},
		of:       []string{"node/groups"},
		reason:   "the core doesn't know the features",
	},
	{
		packages: []string{"internal"},
		of:       []string{"client"},
		reason:   "the client is built on internal",
	},
}

// importGraph has the project's packages that each package imports, without those that only its tests import.
type importGraph map[string][]string

func (t *tree) importGraph() importGraph {
	graph := importGraph{}
	for _, f := range t.files {
		if f.test {
			continue
		}
		for _, spec := range f.ast.Imports {
			path, _ := strconv.Unquote(spec.Path.Value)
			if pkg, own := strings.CutPrefix(path, module); own {
				graph[f.pkg] = append(graph[f.pkg], pkg)
			}
		}
	}
	return graph
}

// chain returns a shortest chain of imports from a package to one within the targets, or nil if there is none.
func (g importGraph) chain(from string, targets []string) []string {
	seen := map[string]bool{from: true}
	for queue := [][]string{{from}}; len(queue) > 0; queue = queue[1:] {
		chain := queue[0]
		last := chain[len(chain)-1]
		if within(last, targets...) {
			return chain
		}

		for _, next := range g[last] {
			if !seen[next] {
				seen[next] = true
				queue = append(queue, append(slices.Clone(chain), next))
			}
		}
	}
	return nil
}

func (t *tree) checkIndependence() {
	graph := t.importGraph()
	for _, pkg := range slices.Sorted(maps.Keys(graph)) {
		for _, rule := range independent {
			if !within(pkg, rule.packages...) {
				continue
			}
			if chain := graph.chain(pkg, rule.of); chain != nil {
				t.reportAt(pkg, "must not depend on %s: %s", strings.Join(chain[1:], " -> "), rule.reason)
			}
		}
	}
}
