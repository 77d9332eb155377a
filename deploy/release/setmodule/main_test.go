package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/mod/modfile"
)

func TestRewrite(t *testing.T) {
	files := []string{"api/a.go", "client/a.go", "node/a.go"}
	// In each text, MODULE must change and "chorale" must stay.
	for name, text := range map[string]string{
		"README.md": "`go doc MODULE/client`, MODULE/node/groups. Run chorale in /var/lib/chorale/node or chorale/nodes.\n" +
			"go mod edit -require MODULE@v0.0.0 -replace MODULE=../chorale\n",
		"Makefile":    "-X MODULE/node.level=2 -o bin/chorale --go_opt=module=MODULE api/chorale/v1\n",
		"api/a.proto": "import \"chorale/v1/b.proto\";\noption go_package = \"MODULE/api\";\n",
		"a.patch":     "--- a/node/a.go\n-\t\"MODULE/api\"\n+\t\"MODULE/client\"\n",
		"go.mod":      "module MODULE\n",
		"node/go.mod": "module MODULE/node\n\nreplace MODULE => ..\n\nrequire MODULE v0.0.0\n",
		"node/a.go": "package a\n\nimport \"MODULE/api\"\n\nconst module = \"MODULE/\"\n\n" +
			"var name, dir = \"chorale\", \"chorale/\"\n",
	} {
		from := "chorale"
		for _, to := range []string{"example.com/a/chorale", "example.org/chorale"} { // the owner may correct a mistake
			got, err := newRenamer(from, to, files).rewrite(name, []byte(strings.ReplaceAll(text, "MODULE", from)))
			if want := strings.ReplaceAll(text, "MODULE", to); err != nil || string(got) != want {
				t.Errorf("%s: got %q, %v; want %q", name, got, err, want)
			}
			from = to
		}
	}
}

func TestInstructions(t *testing.T) {
	const name = "docs/how-to/install.md"
	page, err := os.ReadFile("../../../" + name)
	if err != nil {
		t.Fatal(err)
	}
	mod, err := os.ReadFile("../../../go.mod")
	if err != nil {
		t.Fatal(err)
	}
	got, err := newRenamer(modfile.ModulePath(mod), "example.com/a", []string{"client/a.go"}).rewrite(name, page)
	if want := "go get example.com/a/client"; err != nil || !strings.Contains(string(got), want) {
		t.Errorf("%s lacks %q after the change: %v", name, want, err)
	}
}

// TestDescriptors changes the path in the real generated files, and then changes it back.
func TestDescriptors(t *testing.T) {
	names, _ := filepath.Glob("../../../api/*.pb.go")
	mod, err := os.ReadFile("../../../go.mod")
	if err != nil || len(names) == 0 {
		t.Fatalf("%d generated files, %v", len(names), err)
	}
	const name = "api/a.pb.go"
	from, to := modfile.ModulePath(mod), "example.com/"+strings.Repeat("a", 128) // its length takes two bytes
	for _, generated := range names {
		if strings.HasSuffix(generated, "_grpc.pb.go") {
			continue
		}
		before, err := os.ReadFile(generated)
		if err != nil {
			t.Fatal(err)
		}
		after, err := newRenamer(from, to, []string{name}).rewrite(name, before)
		if err != nil {
			t.Fatalf("%s: %v", generated, err)
		}
		file, err := parseDescriptor(descriptor.FindSubmatch(after)[1])
		if got := file.GetOptions().GetGoPackage(); err != nil || got != to+"/api" {
			t.Errorf("%s has the package %q, %v", generated, got, err)
		}
		if back, err := newRenamer(to, from, []string{name}).rewrite(name, after); !bytes.Equal(back, before) {
			t.Errorf("%s differs after the change back, %v", generated, err)
		}
	}
}

func TestInvalidPath(t *testing.T) {
	root := t.TempDir()
	if err := os.WriteFile(filepath.Join(root, "go.mod"), []byte("module chorale\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{
		"":                      "Usage",
		"chorale":               "missing dot",
		"https://example.com/a": "without https://",
		"example.com/a/v2":      "Remove /v2",
	} {
		if _, err := setModule(root, path); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want an error with %q", path, err, want)
		}
	}
}
