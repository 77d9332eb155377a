package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/mod/modfile"
	"golang.org/x/mod/module"
)

const summary = "Replicated publish/subscribe log"

// noLicense takes the place of the file LICENSE until the project has one.
const noLicense = `No licence has been chosen for Chorale yet.

This build is a snapshot for tests. It grants no rights, and it must not be
distributed. THIRD-PARTY-NOTICES has the licences of the code from other projects.
`

// A project is the checkout that is being released.
type project struct {
	License    string `json:"license"` // an SPDX expression, or empty until make set-license has run
	Maintainer string `json:"maintainer"`

	root    string // absolute
	tmp     string // the caller of openProject removes it
	module  string
	version string // without "v"
	commit  string
	time    time.Time // of the commit

	// These functions do their work once, and are safe for concurrent use.
	binaries map[string]func() (*binary, error) // by target
	manuals  func() ([]file, error)
}

// versionPattern allows only versions that Go, Debian, RPM, Python, npm and Maven all put in the same order.
var versionPattern = regexp.MustCompile(`^(0|[1-9]\d*)\.(0|[1-9]\d*)\.(0|[1-9]\d*)(-(alpha|beta|rc)\.[1-9]\d*)?$`)

// openProject reads the settings and the commit of a checkout. An empty version means the commit's tag, or else 0.0.0.
func openProject(root, version string) (*project, error) {
	root, err := filepath.Abs(root)
	if err != nil {
		return nil, err
	}

	p := &project{root: root, binaries: map[string]func() (*binary, error){}}
	p.manuals = sync.OnceValues(p.manualFiles)
	for _, target := range append([]string{hostTarget}, allTargets...) {
		p.binaries[target] = sync.OnceValues(func() (*binary, error) { return p.compile(target) })
	}

	settings, err := p.read("deploy/release/project.json")
	if err != nil {
		return nil, err
	}
	if err := json.Unmarshal(settings, p); err != nil {
		return nil, fmt.Errorf("deploy/release/project.json: %w", err)
	}

	mod, err := p.read("go.mod")
	if err != nil {
		return nil, err
	}
	p.module = modfile.ModulePath(mod)

	head, err := p.git("log", "-1", "--no-show-signature", "--format=%H %ct")
	if err != nil {
		return nil, err
	}
	var seconds int64
	if _, err := fmt.Sscan(head, &p.commit, &seconds); err != nil {
		return nil, fmt.Errorf("git log printed %q: %w", head, err)
	}
	p.time = time.Unix(seconds, 0).UTC()

	if version == "" {
		version, _ = p.git("describe", "--tags", "--exact-match", "--match", "v*") // fails without a tag
	}
	p.version = strings.TrimPrefix(cmp.Or(version, "0.0.0"), "v")
	if !versionPattern.MatchString(p.version) {
		return nil, fmt.Errorf("invalid version %q. Use a form like 0.1.0 or 0.2.0-rc.1 (or alpha, or beta)", version)
	}

	p.tmp, err = os.MkdirTemp("", "chorale-release-")
	return p, err
}

// blockers returns the reasons why a build of this checkout is only a snapshot: a build for tests, which must not be
// published. With the flag -final, any of them stops the release.
func (p *project) blockers() ([]string, error) {
	var list []string
	if p.License == "" {
		list = append(list, "The project has no licence. Its owner runs: make set-license FILE=... SPDX=...")
	}
	if !p.public() {
		list = append(list, "The module has no public path. Its owner runs: make set-module MODULE=...")
	}

	unfinished, err := p.unfinishedPages()
	if err != nil {
		return nil, err
	}
	list = append(list, unfinished...)

	changes, err := p.git("status", "--porcelain")
	if err != nil {
		return nil, err
	}
	if changes != "" {
		list = append(list, "The checkout has changes that aren't committed.")
	}

	tag, err := p.git("tag", "--points-at", "HEAD", "--list", "v"+p.version)
	if err != nil {
		return nil, err
	}
	if tag == "" {
		list = append(list, "The commit doesn't have the tag v"+p.version+".")
	}

	outdated, err := p.outdatedClients()
	return append(list, outdated...), err
}

// unfinishedPages describes each page that still has a text which is true only before a release.
func (p *project) unfinishedPages() ([]string, error) {
	var list []string
	for _, page := range []struct{ file, placeholder, remedy string }{
		{"SECURITY.md", "TO BE FILLED IN", "The project's owner fills in the contact."},
		{"README.md", "no public download yet", "Say where the downloads are."},
		{"docs/how-to/install.md", "no public download yet", "Say where the downloads are."},
		{"CHANGELOG.md", "## Unreleased", "Replace that with the version and the date."},
	} {
		text, err := p.read(page.file)
		if err != nil {
			return nil, err
		}
		if bytes.Contains(text, []byte(page.placeholder)) {
			list = append(list, fmt.Sprintf("%s still says %q. %s", page.file, page.placeholder, page.remedy))
		}
	}
	return list, nil
}

// outdatedClients describes each client whose sources name another version than the release. Its artifact has the right
// one anyway, but a client that is installed from the tag wouldn't.
func (p *project) outdatedClients() ([]string, error) {
	var list []string
	for _, client := range []struct {
		file    string
		version *regexp.Regexp
		want    string
	}{
		{pyprojectFile, regexp.MustCompile(`(?m)^version = "(.*)"`), pythonVersion(p.version)},
		{pythonInitFile, regexp.MustCompile(`(?m)^__version__ = "(.*)"`), pythonVersion(p.version)},
		{packageFile, regexp.MustCompile(`(?m)^  "version": "(.*)"`), p.version},
		{pomFile, pomVersion, p.version},
	} {
		text, err := p.read(client.file)
		if err != nil {
			return nil, err
		}
		if match := client.version.FindSubmatch(text); match == nil || string(match[1]) != client.want {
			list = append(list, fmt.Sprintf("%s doesn't have the version %s.", client.file, client.want))
		}
	}
	return list, nil
}

// public reports whether go get can fetch the module.
func (p *project) public() bool { return module.CheckPath(p.module) == nil }

// homepage returns the address of the project, or "" if it has none yet.
func (p *project) homepage() string {
	if !p.public() {
		return ""
	}
	prefix, _, _ := module.SplitPathVersion(p.module)
	return "https://" + prefix
}

// spdx returns the licence for metadata, in which an empty field could be mistaken for no restrictions.
func (p *project) spdx() string { return cmp.Or(p.License, "LicenseRef-Not-Chosen") }

func (p *project) licenseFile() (file, error) {
	if p.License == "" {
		return file{name: "LICENSE", data: []byte(noLicense)}, nil
	}
	text, err := p.read("LICENSE")
	return file{name: "LICENSE", data: text}, err
}

// fileName returns the name of an artifact for one target.
func (p *project) fileName(b *binary, suffix string) string {
	return fmt.Sprintf("chorale_%s_%s_%s%s", p.version, b.os, b.arch, suffix)
}

// epoch returns the environment variable that tells other programs which time to write.
func (p *project) epoch() string { return "SOURCE_DATE_EPOCH=" + strconv.FormatInt(p.time.Unix(), 10) }

func (p *project) read(name string) ([]byte, error) { return os.ReadFile(filepath.Join(p.root, name)) }

// tracked returns the files below dir that git knows, with names relative to dir. Patterns select some of them.
func (p *project) tracked(dir string, patterns ...string) ([]file, error) {
	list, err := p.git(append([]string{"-C", dir, "ls-files", "-z", "--"}, patterns...)...)
	if err != nil {
		return nil, err
	}

	var files []file
	for name := range strings.FieldsFuncSeq(list, func(r rune) bool { return r == 0 }) {
		data, err := p.read(filepath.Join(dir, name))
		if err != nil {
			return nil, err
		}
		files = append(files, file{name: name, data: data})
	}
	if len(files) == 0 {
		return nil, fmt.Errorf("git knows no files in %s", dir)
	}
	return files, nil
}

// copyTracked copies the files below dir that git knows to a temporary directory, and returns it. A compiler then sees
// no leftovers of earlier builds, and leaves none.
func (p *project) copyTracked(dir string) (string, error) {
	files, err := p.tracked(dir)
	if err != nil {
		return "", err
	}

	target := filepath.Join(p.tmp, dir)
	for _, f := range files {
		if err := f.writeTo(target); err != nil {
			return "", err
		}
	}
	return target, nil
}

func (p *project) git(args ...string) (string, error) {
	out, err := p.output(nil, "git", args...)
	return string(bytes.TrimSpace(out)), err
}

// output runs a program in the root of the repository. A nil env means the environment of this process.
func (p *project) output(env []string, program string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.Command(program, args...)
	cmd.Dir, cmd.Env, cmd.Stderr = p.root, env, &stderr
	out, err := cmd.Output()
	if err != nil {
		// Maven prints its errors to standard output.
		return nil, fmt.Errorf("%s: %w\n%s\n%.4000s", cmd, err, bytes.TrimSpace(stderr.Bytes()), bytes.TrimSpace(out))
	}
	return out, nil
}
