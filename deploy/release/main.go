// Release builds the files of a release: archives, packages, container images, the clients, the Helm chart,
// notices, bills of materials and checksums. Run it with make release; RELEASING.md explains the steps.
//
// The output depends only on the commit, the version and the compilers. So every file gets the time of the commit
// and a fixed mode, and lists are sorted.
package main

import (
	"crypto/sha256"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"
)

const checksumFile = "SHA256SUMS"

var allTargets = []string{"linux/amd64", "linux/arm64", "darwin/amd64", "darwin/arm64"}

// An artifact is a kind of file in a release. Exactly one of its functions is set.
type artifact struct {
	name      string
	linuxOnly bool
	tools     []tool
	once      func(*project) (file, error)
	perTarget func(*project, *binary) (file, error)
}

// A tool is a program that an artifact needs, apart from Go and git. The hint says what to install.
type tool struct{ program, hint string }

var allArtifacts = []artifact{
	{name: "archive", perTarget: archive},
	{name: "deb", perTarget: debPackage, linuxOnly: true},
	{name: "rpm", perTarget: rpmPackage, linuxOnly: true},
	{name: "image", perTarget: image, linuxOnly: true},
	{name: "sbom", perTarget: sbom},
	{name: "notices", perTarget: notices},
	{name: "wheel", once: wheel, tools: []tool{{"python3", "Python 3.15 or later"}}},
	{name: "server-wheel", perTarget: serverWheel, tools: []tool{{"python3", "Python 3.15 or later"}}},
	{name: "npm", once: npmArchive, tools: []tool{{"node", "Node.js 26 or later"}, {"npm", "part of Node.js"}}},
	{name: "jar", once: jar, tools: []tool{{"javac", "JDK 25 or later"}, {"mvn", "Maven 3.10 or later"}}},
	{name: "pom", once: pom},
	{name: "sources-jar", once: sourcesJar},
	{name: "chart", once: chart},
}

func main() {
	log.SetFlags(0)
	root := flag.String("root", ".", "the root of the repository")
	out := flag.String("out", "bin/release", "the directory for the files")
	version := flag.String("version", "", "such as 0.1.0 or 0.2.0-rc.1 (default: the tag of the commit, or 0.0.0)")
	targets := flag.String("targets", "", "build only for these systems, such as linux/amd64,darwin/arm64")
	artifacts := flag.String("artifacts", "", "build only these kinds of files, such as deb,wheel")
	final := flag.Bool("final", false, "refuse to build a snapshot")
	flag.Parse()

	if err := run(*root, *out, *version, *targets, *artifacts, *final); err != nil {
		log.Fatal("release: ", err)
	}
}

func run(root, out, version, targetList, artifactList string, final bool) error {
	targets, err := choose("target", targetList, allTargets, func(t string) string { return t })
	if err != nil {
		return err
	}
	artifacts, err := choose("artifact", artifactList, allArtifacts, func(a artifact) string { return a.name })
	if err != nil {
		return err
	}

	p, err := openProject(root, version)
	if err != nil {
		return err
	}
	defer os.RemoveAll(p.tmp)

	blockers, err := p.blockers()
	if err != nil {
		return err
	}
	reasons := "\n  - " + strings.Join(blockers, "\n  - ")
	if final && len(blockers) > 0 {
		return errors.New("this can't be a final release:" + reasons)
	}

	if err := build(p, out, targets, artifacts); err != nil {
		return err
	}
	if len(blockers) > 0 {
		log.Print("\nTHIS IS A SNAPSHOT. Use it for tests, but don't publish it (see RELEASING.md):" + reasons)
	}
	return nil
}

// choose returns the elements of all that a list names, or all of them if the list is empty.
func choose[T any](what, list string, all []T, name func(T) string) ([]T, error) {
	var names []string
	for _, v := range all {
		names = append(names, name(v))
	}

	wanted := strings.Fields(strings.ReplaceAll(list, ",", " "))
	for _, w := range wanted {
		if !slices.Contains(names, w) {
			return nil, fmt.Errorf("unknown %s %q. Choose from: %s", what, w, strings.Join(names, ", "))
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(v T) bool {
		return len(wanted) > 0 && !slices.Contains(wanted, name(v))
	}), nil
}

// build writes the artifacts and their checksums to the directory out. It builds them concurrently.
func build(p *project, out string, targets []string, artifacts []artifact) error {
	if err := checkTools(artifacts); err != nil {
		return err
	}
	jobs := plan(p, targets, artifacts)
	if len(jobs) == 0 {
		return errors.New("nothing to build: packages and images exist only for Linux targets")
	}

	files := make([]file, len(jobs))
	var group errgroup.Group
	for i, job := range jobs {
		group.Go(func() (err error) {
			files[i], err = job()
			return err
		})
	}
	if err := group.Wait(); err != nil {
		return err
	}

	slices.SortFunc(files, byName)
	var sums []byte
	for _, f := range files {
		sums = fmt.Appendf(sums, "%x  %s\n", sha256.Sum256(f.data), f.name)
	}

	if err := removeRelease(out); err != nil {
		return err
	}
	for _, f := range append(files, file{name: checksumFile, data: sums}) {
		if err := f.writeTo(out); err != nil {
			return err
		}
		log.Print(filepath.Join(out, f.name))
	}
	return nil
}

// checkTools reports all missing tools, before the compilers have run for minutes.
func checkTools(artifacts []artifact) error {
	var missing string
	var possible []string
	for _, a := range artifacts {
		complete := true
		for _, t := range a.tools {
			if _, err := exec.LookPath(t.program); err != nil {
				missing += fmt.Sprintf("\n  - The artifact %s needs %s (%s).", a.name, t.program, t.hint)
				complete = false
			}
		}
		if complete {
			possible = append(possible, a.name)
		}
	}
	if missing == "" {
		return nil
	}

	advice := "Install them"
	if len(possible) > 0 {
		advice += ", or build the rest with ARTIFACTS=" + strings.Join(possible, ",")
	}
	return fmt.Errorf("programs are missing:%s\n%s", missing, advice)
}

// plan returns a function for each file to build.
func plan(p *project, targets []string, artifacts []artifact) []func() (file, error) {
	var jobs []func() (file, error)
	for _, a := range artifacts {
		if a.once != nil {
			jobs = append(jobs, func() (file, error) { return a.once(p) })
			continue
		}
		for _, target := range targets {
			if a.linuxOnly && !strings.HasPrefix(target, "linux/") {
				continue
			}
			jobs = append(jobs, func() (file, error) {
				b, err := p.binaries[target]()
				if err != nil {
					return file{}, err
				}
				return a.perTarget(p, b)
			})
		}
	}
	return jobs
}

// removeRelease deletes the files of an earlier release in dir, so that nobody uploads them with the new ones.
func removeRelease(dir string) error {
	list, err := os.ReadFile(filepath.Join(dir, checksumFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}

	for line := range strings.Lines(string(list)) {
		if _, name, ok := strings.Cut(strings.TrimSpace(line), "  "); ok && filepath.IsLocal(name) {
			if err := os.Remove(filepath.Join(dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
	return os.Remove(filepath.Join(dir, checksumFile))
}
