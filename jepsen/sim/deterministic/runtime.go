// Package deterministic builds test binaries with a deterministic Go runtime.
//
// Virtual time alone doesn't make a program repeatable. The runtime makes random choices: which ready case a select
// takes, which of two simultaneous timers fires first, the order of a map, and what math/rand returns. It also switches
// goroutines after 10 ms of real time and during slow system calls, and its mutexes look at the real clock.
//
// Build patches the runtime so that a seed determines these choices. It uses a build overlay, so no other binary is
// affected. Run starts the binary on one processor and without automatic garbage collection, because a second processor
// or a collection would change the order of goroutines.
package deterministic

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/gofrs/flock"
)

// ErrRuntime means that the runtime patches don't apply to the installed Go version.
var ErrRuntime = errors.New("this version of the Go runtime can't be made deterministic")

// seedVariable is the environment variable that the patched runtime reads.
const seedVariable = "CHORALE_SIM_SEED"

// Edit replaces Old, which must occur exactly once in File, with New. If Old is empty, the edit appends New to File,
// which need not exist.
type Edit struct {
	File     string // absolute
	Old, New string
}

// Apply returns the edited text of the file.
func (e Edit) Apply(text string) (string, error) {
	if e.Old == "" {
		return text + e.New, nil
	}
	if n := strings.Count(text, e.Old); n != 1 {
		return "", fmt.Errorf("%s: found %d times instead of once:\n%s", e.File, n, e.Old)
	}
	return strings.Replace(text, e.Old, e.New, 1), nil
}

// noCheaprand hides the runtime's random numbers from the rest of a function.
const noCheaprand = "\tcheaprand := func() uint32 { return 0 }\n"

// The files that implement maps.
const (
	mapSeeds  = "../internal/runtime/maps/runtime_alg.go"
	mapHashes = "../internal/runtime/maps/runtime_hash64.go"
	mapTables = "../internal/runtime/maps/table.go"
)

// fixes are the edits that make the runtime deterministic. The paths are relative to the directory of package runtime.
var fixes = []Edit{
	{"synctest.go", "func synctestRun(f func()) {\n", "func synctestRun(f func()) {\n\tfixRand()\n"},
	{"select.go", "cheaprandn(uint32(norder + 1))", "bubbleRandn(uint32(norder + 1))"},
	{"time.go", "t.rand = cheaprand()", "t.rand = bubbleRand()"},
	{mapSeeds, "hashkey[i] = uintptr(bootstrapRand())", "hashkey[i] = uintptr(uint64(i+1) * 0x9e3779b97f4a7c15)"},
	// Addresses differ from run to run, so they must not decide the order of a map. All keys that point into the heap
	// get the same hash, which needs the hash functions that are written in Go. Such keys can't be spread over several
	// tables, so tables become as large as they can be.
	{mapSeeds, "\t// Install AES hash algorithms", "\treturn\n\t// Install AES hash algorithms"},
	{mapHashes, "\treturn mix(m5^8,", `	if a>>32 == Heap {
		a = 0
	}
	return mix(m5^8,`},
	{mapHashes, "", "\n// Heap is the upper half of the heap's addresses.\nvar Heap uintptr\n"},
	{"proc.go", "\tmaps.AlgInit()", "\tmaps.Heap = mheap_.arenaHints.addr >> 32\n\tmaps.AlgInit()"},
	{mapTables, "const maxTableCapacity = 1024", "const maxTableCapacity = 8192"},
	{mapTables, "\tlocalDepth++\n", `	if localDepth++; localDepth > 16 {
		fatal("the deterministic runtime allows at most 7,168 pointers as the keys of one map")
	}
`},
	{
		"malloc.go", "randomizeHeapBase = goexperiment.RandomizedHeapBase64 &&",
		"randomizeHeapBase = false && goexperiment.RandomizedHeapBase64 &&",
	},
	// A select starts the timers of its cases in the order of their channels' addresses. Each start may draw a random
	// number, so it must use the order in which it polls the cases.
	{"select.go", "\t\t\tblockTimerChan(c)\n", ""},
	{"select.go", "\t// wait for someone to wake us up\n", `	for _, i := range pollorder {
		if c := scases[i].c; c.timer != nil {
			blockTimerChan(c)
		}
	}
`},
	// A mutex changes the order of its waiters once one of them has waited for a millisecond of real time.
	{"sema.go", "func internal_sync_nanotime() int64 {\n", "func internal_sync_nanotime() int64 {\n\treturn 1\n"},
	// Type assertions and type switches allocate their caches at random moments. That changes the size of the heap, and
	// so the moment of a collection.
	{"iface.go", "*abi.TypeAssert, t *_type) *itab {\n", "*abi.TypeAssert, t *_type) *itab {\n" + noCheaprand},
	{"iface.go", "t *_type) (int, *itab) {\n", "t *_type) (int, *itab) {\n" + noCheaprand},
	// The monitor thread wakes the scavenger after some real time.
	{"proc.go", "if scavenger.sysmonWake.Load() != 0 {", "if false {"},
	// The next four edits are for speed. Two use huge pages and keep free memory, because page faults can take a third of
	// a simulation's run time on a virtual machine. The third gives goroutines larger stacks. The fourth lets the
	// runtime's monitor thread sleep longer.
	{"mem_linux.go", "if debug.disablethp != 0 {\n\t\tsysNoHugePageOS(v, n)", "if true {\n\t\tsysHugePageOS(v, n)"},
	{"mgcscavenge.go", "if lastHeapGoal == 0 {", "if true {"},
	{"stack.go", "var startingStackSize uint32 = fixedStack", "var startingStackSize uint32 = 8 << 10"},
	{"proc.go", "usleep(delay)", "usleep(100 * 1000)"},
	{"proc.go", "if pp.schedtick%61 == 0 &&", "if false &&"},
	{"proc.go", "func retake(now int64) uint32 {\n", "func retake(now int64) uint32 {\n\treturn 0\n"},
	{"rand.go", "func rand() uint64 {\n", `func rand() uint64 {
	if fixedRand.on && getg().bubble != nil {
		return uint64(fixedRand.next())<<32 | uint64(fixedRand.next())
	}
`},
	{"rand.go", "", `
var fixedRand fixedRandState

type fixedRandState struct {
	on    bool
	state uint64
}

//go:nosplit
func (r *fixedRandState) next() uint32 {
	r.state += 0x9e3779b97f4a7c15
	z := r.state
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return uint32((z ^ z>>31) >> 32)
}

func bubbleRand() uint32 {
	if fixedRand.on && getg().bubble != nil {
		return fixedRand.next()
	}
	return cheaprand()
}

func bubbleRandn(n uint32) uint32 { return uint32(uint64(bubbleRand()) * uint64(n) >> 32) }

func fixRand() {
	s := gogetenv("` + seedVariable + `")
	fixedRand.on, fixedRand.state = s != "", 0
	for i := 0; i < len(s); i++ {
		fixedRand.state = fixedRand.state*31 + uint64(s[i])
	}
}
`},
}

// Overlay writes the edited files to dir, along with a JSON file for go's -overlay flag. It returns
// the JSON file's path.
func Overlay(dir string, edits []Edit) (string, error) {
	replace, texts := map[string]string{}, map[string]string{}
	for _, e := range edits {
		if _, ok := texts[e.File]; !ok {
			b, err := os.ReadFile(e.File)
			if err != nil && !errors.Is(err, os.ErrNotExist) {
				return "", err
			}
			texts[e.File] = string(b)
			replace[e.File] = filepath.Join(dir, fmt.Sprintf("%d-%s", len(replace), filepath.Base(e.File)))
		}

		text, err := e.Apply(texts[e.File])
		if err != nil {
			return "", err
		}
		texts[e.File] = text
	}

	for file, text := range texts {
		if err := os.WriteFile(replace[file], []byte(text), 0o600); err != nil {
			return "", err
		}
	}

	b, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	name := filepath.Join(dir, "overlay.json")
	return name, os.WriteFile(name, b, 0o600)
}

// runtimeEdits returns the fixes for the installed Go version.
func runtimeEdits() ([]Edit, error) {
	root, err := exec.Command("go", "env", "GOROOT").Output()
	if err != nil {
		return nil, fmt.Errorf("ask for GOROOT: %w", err)
	}
	out := slices.Clone(fixes)
	for i := range out {
		out[i].File = filepath.Join(strings.TrimSpace(string(root)), "src", "runtime", out[i].File)
	}
	return out, nil
}

// Build compiles the tests in directory pkg with the given go flags and source edits. It writes the binary
// to dir, which must be empty, and returns the binary's path. If the error is ErrRuntime, the binary works
// but isn't deterministic.
func Build(dir, pkg string, flags []string, edits ...Edit) (string, error) {
	patches, err := runtimeEdits()
	if err != nil {
		return "", err
	}
	_, unpatched := Overlay(dir, patches)
	if unpatched != nil {
		patches, unpatched = nil, fmt.Errorf("%w (%s): %w", ErrRuntime, runtime.Version(), unpatched)
	}
	description, err := Overlay(dir, append(patches, edits...))
	if err != nil {
		return "", err
	}

	// The first build recompiles the standard library. Concurrent builds wait for the lock and then use the build cache.
	lock := flock.New(filepath.Join(os.TempDir(), fmt.Sprintf("chorale-deterministic-build-%d.lock", os.Getuid())))
	if err := lock.Lock(); err != nil {
		return "", err
	}
	defer lock.Unlock()

	binary := filepath.Join(dir, "deterministic.test")
	args := append([]string{
		"test", "-c", "-trimpath", "-vet=off", "-ldflags", "-s -w", "-overlay", description, "-o", binary,
	}, flags...)
	build := exec.Command("go", append(args, ".")...)
	build.Dir = pkg
	build.Env = append(build.Environ(), "CGO_ENABLED=0")
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("build %s: %w\n%s", pkg, err, out)
	}
	return binary, unpatched
}

// memory is the heap limit. Below this limit, the garbage collector runs only when Collect starts it.
const memory = "GOMEMLIMIT=1500MiB"

// Run runs the binary with a seed for the runtime and returns the output. If the process exceeds the time limit, it
// gets SIGQUIT, so that it prints its goroutines and exits.
func Run(ctx context.Context, binary string, seed uint64, limit time.Duration, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	c := exec.CommandContext(ctx, binary, args...)
	// A collection that Collect starts must end before other goroutines continue, hence gcstoptheworld=2.
	c.Env = append(os.Environ(), fmt.Sprintf("%s=%d", seedVariable, seed),
		"GOMAXPROCS=1", "GOGC=off", memory,
		"GODEBUG=asyncpreemptoff=1,gcstoptheworld=2,adaptivestackstart=0,gcshrinkstackoff=1,memprofilerate=0")
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGQUIT) }
	c.WaitDelay = 10 * time.Second

	out, err := c.CombinedOutput()
	if ctx.Err() != nil {
		err = fmt.Errorf("not finished after %v of real time: %w", limit, err)
	}
	return string(out), err
}
