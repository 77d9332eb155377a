package main

import (
	"debug/buildinfo"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
)

// This file compiles the programs, and collects what ships with them: licences, documents, man pages and completions.

const hostTarget = runtime.GOOS + "/" + runtime.GOARCH

// A binary is the program chorale, built for one target.
type binary struct {
	os, arch string
	path     string
	data     []byte
	chaos    []byte        // the program chorale-chaos, which exists only for Linux
	deps     []*dependency // of both programs, sorted by path
}

// goEnv returns the environment for the go command. It overrides the user's settings that would change a binary,
// because anyone must be able to rebuild a release with the same bytes.
func goEnv(goos, goarch string) []string {
	return append(os.Environ(), "GOOS="+goos, "GOARCH="+goarch, "CGO_ENABLED=0", "GOFLAGS=-mod=readonly",
		"GOWORK=off", "GOAMD64=v1", "GOARM64=v8.0", "GOFIPS140=off")
}

// compile builds the program for a target such as linux/amd64.
func (p *project) compile(target string) (*binary, error) {
	log.Print("compiling for ", target)
	b := &binary{path: filepath.Join(p.tmp, target, "chorale")}
	b.os, b.arch, _ = strings.Cut(target, "/")

	// Without -buildvcs=false, the binary would depend on which tags a clone has fetched.
	build := []string{
		"build", "-trimpath", "-buildvcs=false", "-gcflags=all=-dwarf=false",
		"-ldflags=-s -w -X main.version=v" + p.version, "-o", filepath.Dir(b.path) + "/",
	}
	if _, err := p.output(goEnv(b.os, b.arch), "go", append(build, b.packages()...)...); err != nil {
		return nil, err
	}

	data, info, err := readProgram(b.path)
	if err != nil {
		return nil, err
	}
	b.data = data

	if b.os == "linux" {
		data, more, err := readProgram(b.path + "-chaos")
		if err != nil {
			return nil, err
		}
		b.chaos = data
		for _, m := range more.Deps {
			if !slices.ContainsFunc(info.Deps, func(known *debug.Module) bool { return known.Path == m.Path }) {
				info.Deps = append(info.Deps, m)
			}
		}
	}

	b.deps, err = p.dependencies(b, info)
	return b, err
}

// packages returns the main packages for the binary's target.
func (b *binary) packages() []string {
	if b.os == "linux" {
		return []string{"./cmd/chorale", "./cmd/chorale-chaos"}
	}
	return []string{"./cmd/chorale"}
}

// readProgram returns the bytes of a program, and how it was built.
func readProgram(path string) ([]byte, *debug.BuildInfo, error) {
	info, err := buildinfo.ReadFile(path)
	if err != nil {
		return nil, nil, err
	}
	for _, s := range info.Settings {
		if s.Key == "GOEXPERIMENT" { // an empty variable doesn't override go env -w
			return nil, nil, fmt.Errorf("GOEXPERIMENT=%s changes the binary. Unset it", s.Value)
		}
	}
	data, err := os.ReadFile(path)
	return data, info, err
}

// The names of the shell completions among the manuals.
const (
	bashCompletion = "completions/chorale.bash"
	zshCompletion  = "completions/chorale.zsh"
	fishCompletion = "completions/chorale.fish"
)

// manualFiles returns the man pages, in man/, and the shell completions. The program itself writes them, so this needs
// a binary for the machine that builds the release.
func (p *project) manualFiles() ([]file, error) {
	host, err := p.binaries[hostTarget]()
	if err != nil {
		return nil, err
	}

	env := []string{"TZ=UTC", p.epoch()} // other variables could show up as defaults of flags
	dir := filepath.Join(p.tmp, "man")
	if _, err := p.output(env, host.path, "man", dir); err != nil {
		return nil, err
	}
	pages, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	var files []file
	for _, page := range pages {
		data, err := os.ReadFile(filepath.Join(dir, page.Name()))
		if err != nil {
			return nil, err
		}
		files = append(files, file{name: "man/" + page.Name(), data: data})
	}

	for _, name := range []string{bashCompletion, zshCompletion, fishCompletion} {
		data, err := p.output(env, host.path, "completion", filepath.Ext(name)[1:])
		if err != nil {
			return nil, err
		}
		files = append(files, file{name: name, data: data})
	}
	return files, nil
}

// legalFiles returns the files that must accompany each copy of a binary.
func (p *project) legalFiles(b *binary) ([]file, error) {
	license, err := p.licenseFile()
	return []file{license, {name: noticesFile, data: noticesText(b.deps)}}, err
}

// documentPatterns selects the documents that come with a binary, in git's syntax. Errors and alerts name their paths.
// It includes the files that the guides tell users to copy, and those from which other languages generate a client.
var documentPatterns = []string{
	":(glob)*.md", "docs/*.md", "docs/img", "docs/examples", "client/*/README.md", "jepsen/README.md",
	"deploy/*.md", "deploy/monitoring", "deploy/proxy", "deploy/compose*", "deploy/helm/chorale/values.yaml",
	"deploy/packaging/cluster.conf", "deploy/packaging/chorale.service", "deploy/packaging/preinstall.sh",
	"api/*.proto", "node/web/openapi.json",
	":!RELEASING.md", ":!deploy/DESIGN.md", ":!*_test.*",
}

// contents returns the files that archives and packages have in common, with the names that they have in an archive.
func (p *project) contents(b *binary) ([]file, error) {
	files, err := p.legalFiles(b)
	if err != nil {
		return nil, err
	}
	documents, err := p.documents(documentPatterns...)
	if err != nil {
		return nil, err
	}
	manuals, err := p.manuals()
	if err != nil {
		return nil, err
	}

	files = slices.Concat(files, documents, manuals)
	if b.chaos != nil {
		files = append(files, file{name: "chorale-chaos", data: b.chaos, mode: 0o755})
	}
	return append(files, file{name: "chorale", data: b.data, mode: 0o755}), nil
}
