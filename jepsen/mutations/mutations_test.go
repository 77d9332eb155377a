// Package mutations plants bugs in the product and checks that the simulation finds each. A *.patch file describes
// a bug and changes a file of this tree or of a library. It is a unified diff without line numbers. The removed and
// context lines must occur exactly once in the file. The files themselves aren't changed, because the go command
// builds with an overlay.
//
// All patches go into one binary, because a build takes longer than finding a bug. A patch must therefore change
// behavior only if PLANTED is true. That is the case in a process that was started with the name of the patch as its
// last argument, or in the environment variable PLANTED_BUG.
package mutations

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"chorale/internal/must"
	"chorale/jepsen/sim/deterministic"
)

const (
	root = "../.." // of the module
	// maxHistories is how many simulated histories may miss a bug.
	maxHistories = 100
	// realTime is how long one history may take. make test-all runs histories at a low priority.
	realTime = 15 * time.Minute
	// realOnly is the directory with bugs that only TestChaos looks for.
	realOnly = "real"
)

// packageTests has the tests that find the bugs that the simulation can't, by the name of the patch. The simulation
// doesn't damage the Raft log, and all its nodes run one version. A hundred histories can also miss a log file that a
// purge has left, a read that begins while an outdated answer of the leader is on its way, a partition that appears
// while a reader of the tip uses the partitions' indexes, or damage in a block that is about to be passed on.
var packageTests = map[string]struct{ pkg, test string }{
	"damage-taken-for-torn-write": {"node/consensus/raftlog/wal", "^TestDamage$"},
	"damaged-block-passed-on":     {"node/web", "^TestDamagedBlockIsNeverServed$"},
	"erasure-keeps-old-log":       {"node/consensus/raftlog/wal", "^TestRotateLetsEntriesLeaveTheDisk$"},
	"new-topic-missed":            {"tip", "^TestModel$"},
	"outcomes-without-shares":     {"raftfsm", "^TestNeighbourKeepsOutcomes$"},
	"recent-topics-not-restored":  {"raftfsm", "^TestUnchangedLimits$"},
	"sent-read-index-shared":      {"node/replica", "^TestReadsShareLaterReadIndexRequests$"},
	"undecodable-entry-skipped":   {"raftfsm", "^TestUndecodableEntry$"},
	"unknown-field-ignored":       {"raftfsm", "^TestUndecodable"},
}

// TestPatches checks quickly that all patches fit the code.
func TestPatches(t *testing.T) {
	for name, edits := range patches(t, ".", realOnly) {
		for _, e := range edits {
			text, err := os.ReadFile(e.File)
			if err == nil {
				_, err = e.Apply(string(text))
			}
			if err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
	}
}

// TestBugsAreFound turns on one bug at a time and runs histories until one has a finding. The same history must
// pass without the bug.
func TestBugsAreFound(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: use make test-all")
	}
	all := patches(t, ".")
	sim, binaries := build(t, "jepsen/sim", all), map[string]string{}
	for name, p := range packageTests {
		if all[name] != nil && binaries[p.pkg] == "" {
			binaries[p.pkg] = build(t, p.pkg, all)
		}
	}
	var passed sync.Map // the seeds that have passed without a bug; many bugs are found by the same seed
	for name := range all {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := packageTests[name]
			simulated := p.test == ""
			run := func(seed uint64, bug string) (string, error) {
				if !simulated {
					return deterministic.Run(t.Context(), binaries[p.pkg], seed, realTime, "-test.run", p.test, bug)
				}
				return deterministic.Run(t.Context(), sim, seed, realTime, "-test.run", "TestHistory$", "-test.v", "-first",
					"-history", fmt.Sprint(seed), bug)
			}
			for _, seed := range seedsFor(t, name) {
				out, err := run(seed, name)
				if err == nil {
					continue
				}
				if strings.HasPrefix(err.Error(), "not finished") { // deterministic.Run has ended the history, so nothing was found
					t.Fatalf("seed %d: %v\n%s", seed, err, out)
				}
				t.Logf("%s is found by seed %d: %s", name, seed, firstFinding(out))
				if _, ok := passed.Load(seed); ok && simulated {
					return
				}
				if out, err := run(seed, "none"); err != nil {
					t.Errorf("seed %d also fails without the bug: %v\n%s", seed, err, out)
				} else if simulated {
					passed.Store(seed, true)
				}
				return
			}
			t.Errorf("%d histories don't find the bug", maxHistories)
		})
	}
}

// seedsFor returns the seeds from 1 to maxHistories. The one that seeds.txt names for the bug comes first.
func seedsFor(t *testing.T, bug string) []uint64 {
	t.Helper()
	text, err := os.ReadFile("seeds.txt")
	must.OK(t, err)

	var seeds []uint64
	for line := range strings.Lines(string(text)) {
		if number, ok := strings.CutPrefix(strings.TrimSpace(line), bug+" "); ok {
			seed, err := strconv.ParseUint(number, 10, 64)
			must.OK(t, err)
			seeds = append(seeds, seed)
		}
	}

	for seed := uint64(1); seed <= maxHistories; seed++ {
		if !slices.Contains(seeds, seed) {
			seeds = append(seeds, seed)
		}
	}
	return seeds
}

// plantedFile is added to each package that is patched.
const plantedFile = `package %s

import (
	"cmp"
	"os"
)

var planted = cmp.Or(os.Getenv("PLANTED_BUG"), os.Args[len(os.Args)-1])
`

// build builds the tests of a package with all patches.
func build(t *testing.T, pkg string, patches map[string][]deterministic.Edit) string {
	t.Helper()
	all, flags := plant(t, patches)
	binary, err := deterministic.Build(t.TempDir(), absolute(t, pkg), flags, all...)
	if err != nil && !errors.Is(err, deterministic.ErrRuntime) {
		t.Fatal(err)
	}
	return binary
}

// plant returns the edits and the flags for a build with all patches.
func plant(t *testing.T, patches map[string][]deterministic.Edit) (all []deterministic.Edit, flags []string) {
	t.Helper()
	for _, name := range slices.Sorted(maps.Keys(patches)) {
		edits := slices.Clone(patches[name])
		flags = append(flags, replaceLibrary(t, edits)...)
		for _, e := range edits {
			dir := filepath.Dir(e.File)
			added := deterministic.Edit{
				File: filepath.Join(dir, "planted.go"),
				New:  fmt.Sprintf(plantedFile, filepath.Base(dir)),
			}
			if !slices.Contains(all, added) {
				all = append(all, added)
			}
		}
		all = append(all, edits...)
	}
	return all, flags
}

// firstFinding returns the first line of the output that describes a failure.
func firstFinding(out string) string {
	for line := range strings.Lines(out) {
		line = strings.TrimSpace(line)
		ordinary := strings.Contains(line, ": seed ") || strings.Contains(line, ": seen: ") ||
			strings.Contains(line, ": met: ")
		if strings.HasPrefix(line, "panic: ") || strings.HasPrefix(line, "sim_test.go:") && !ordinary {
			return line
		}
	}
	return out
}

// patches returns the edits of each patch in the directories, by its name.
func patches(t *testing.T, dirs ...string) map[string][]deterministic.Edit {
	t.Helper()
	var files []string
	for _, dir := range dirs {
		more, err := filepath.Glob(filepath.Join(dir, "*.patch"))
		if files = append(files, more...); err != nil || len(more) == 0 {
			t.Fatalf("got %d patches in %s, error %v", len(more), dir, err)
		}
	}
	out := map[string][]deterministic.Edit{}
	for _, file := range files {
		b, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		name := strings.TrimSuffix(filepath.Base(file), ".patch")
		out[name] = parse(t,
			strings.ReplaceAll(string(b), "PLANTED", fmt.Sprintf("(planted == %q)", name)))
		if len(out[name]) == 0 {
			t.Fatalf("%s has no changes", file)
		}
	}
	return out
}

func parse(t *testing.T, patch string) (edits []deterministic.Edit) {
	t.Helper()
	file, inHunk := "", false
	for line := range strings.Lines(patch) {
		switch {
		case strings.HasPrefix(line, "--- "):
			file, inHunk = find(t, strings.TrimSpace(line[4:])), false
		case strings.HasPrefix(line, "+++ "), file == "":
		case strings.HasPrefix(line, "@@"):
			edits, inHunk = append(edits, deterministic.Edit{File: file}), true
		case inHunk:
			e := &edits[len(edits)-1]
			if line[0] != '+' {
				e.Old += line[1:]
			}
			if line[0] != '-' {
				e.New += line[1:]
			}
		}
	}
	return edits
}

func absolute(t *testing.T, file string) string {
	t.Helper()
	out, err := filepath.Abs(filepath.Join(root, file))
	if err != nil {
		t.Fatal(err)
	}
	return out
}

// find returns the path of a file of this tree, or of a library if the name starts with its import path.
func find(t *testing.T, file string) string {
	t.Helper()
	if own := absolute(t, file); exists(own) {
		return own
	}
	dir, err := exec.Command("go", "list", "-f", "{{.Dir}}", path.Dir(file)).Output()
	if err != nil {
		t.Fatalf("find %s: %v", file, err)
	}
	return filepath.Join(strings.TrimSpace(string(dir)), path.Base(file))
}

func exists(file string) bool {
	_, err := os.Stat(file)
	return err == nil
}

// replaceLibrary copies the library that the first edit changes, because an overlay can't change the module cache. It
// returns the flags for the go command, and none if the file is part of this tree.
func replaceLibrary(t *testing.T, edits []deterministic.Edit) (flags []string) {
	t.Helper()
	here := absolute(t, ".")
	if strings.HasPrefix(edits[0].File, here+"/") {
		return nil
	}
	from, dir := filepath.Dir(edits[0].File), t.TempDir()
	list := exec.Command("go", "list", "-f", "{{.Module.Path}}", ".")
	list.Dir = from
	module, err := list.Output()
	must.OK(t, err)
	library := filepath.Join(dir, path.Base(strings.TrimSpace(string(module))))
	must.OK(t, os.CopyFS(library, os.DirFS(from)))
	edits[0].File = filepath.Join(library, filepath.Base(edits[0].File))
	mod, err := os.ReadFile(filepath.Join(here, "go.mod"))
	must.OK(t, err)
	mod = fmt.Appendf(mod, "\nreplace %s => %s\n", strings.TrimSpace(string(module)), library)
	must.OK(t, os.WriteFile(filepath.Join(dir, "go.mod"), mod, 0o600))
	sum, err := os.ReadFile(filepath.Join(here, "go.sum"))
	must.OK(t, err)
	must.OK(t, os.WriteFile(filepath.Join(dir, "go.sum"), sum, 0o600))
	return []string{"-modfile", filepath.Join(dir, "go.mod")}
}
