// Package integration tests the packages client and client/mirror with real nodes. The tests aren't in those packages,
// because the go.sum of a program also gets the modules that the tests of its dependencies import.
package integration

import (
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
)

// lightModules are all that the client and its tests may import. With what the tests of these modules import in turn,
// a program's go.sum stays within 20 modules. Measure that with go mod tidy before you add one.
var lightModules = []string{
	"github.com/cespare/xxhash/v2",
	"github.com/cockroachdb/datadriven",
	"github.com/dustin/go-humanize",
	"github.com/google/go-cmp",
	"github.com/klauspost/compress",
	"github.com/pmezard/go-difflib",
	"github.com/xhit/go-str2duration/v2",
	"go.uber.org/goleak",
	"golang.org/x/net",
	"golang.org/x/sync",
	"golang.org/x/sys",
	"golang.org/x/text",
	"google.golang.org/genproto/googleapis/rpc",
	"google.golang.org/grpc",
	"google.golang.org/protobuf",
	"pgregory.net/rapid",
}

func TestClientBringsFewModules(t *testing.T) {
	t.Parallel()
	own := goList(t, "{{if .Module.Main}}{{.ImportPath}}{{end}}", "..", "../admin", "../mirror")
	if len(own) < 5 {
		t.Fatalf("got only the packages %q", own)
	}
	withTests := append([]string{"-test"}, own...)
	for _, module := range goList(t, "{{if not .Module.Main}}{{.Module.Path}}{{end}}", withTests...) {
		if !slices.Contains(lightModules, module) {
			t.Errorf("a program that imports the client gets %s: move the test that needs it to package integration", module)
		}
	}
}

// goList applies a template to some packages and their dependencies, except for the standard library.
func goList(t *testing.T, template string, args ...string) []string {
	cmd := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f", "{{if .Module}}"+template+"{{end}}")
	cmd.Args, cmd.Stderr = append(cmd.Args, args...), os.Stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	return slices.Compact(slices.Sorted(strings.FieldsSeq(string(out))))
}
