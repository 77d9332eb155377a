package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"
)

const (
	pythonDir      = "client/python"
	pyprojectFile  = pythonDir + "/pyproject.toml"
	pythonInitFile = pythonDir + "/chorale/__init__.py"
	serverWheelDir = "deploy/wheel"
)

// pythonVersion returns a version as Python spells it.
var pythonVersion = strings.NewReplacer("-alpha.", "a", "-beta.", "b", "-rc.", "rc").Replace

// wheel returns the Python client.
func wheel(p *project) (file, error) {
	license, err := p.licenseFile()
	if err != nil {
		return file{}, err
	}
	readme, err := p.readme(pythonDir + "/README.md")
	if err != nil {
		return file{}, err
	}
	return p.buildWheel(pythonDir, []file{license}, []file{{name: "README.md", data: readme}})
}

// serverWheel returns a wheel that has only the program chorale.
func serverWheel(p *project, b *binary) (file, error) {
	legal, err := p.legalFiles(b)
	if err != nil {
		return file{}, err
	}
	return p.buildWheel(serverWheelDir, legal, nil, "CHORALE_BINARY="+b.path, "CHORALE_TARGET="+b.os+"/"+b.arch)
}

// buildWheel runs python -m build in a copy of a directory, to which it adds the licences and the other files.
func (p *project) buildWheel(source string, legal, others []file, env ...string) (file, error) {
	tracked, err := p.tracked(source)
	if err != nil {
		return file{}, err
	}
	settings, err := p.releasePyproject(source, legal)
	if err != nil {
		return file{}, err
	}

	dir, err := os.MkdirTemp(p.tmp, "wheel")
	if err != nil {
		return file{}, err
	}
	for _, f := range slices.Concat(tracked, legal, others, []file{settings}) {
		if err := f.writeTo(dir); err != nil {
			return file{}, err
		}
	}

	// Without isolation, the build uses the pinned version of hatchling, and so gives the same bytes each time.
	tools := filepath.Join(p.root, pythonDir, "tools.sh")
	env = slices.Concat(os.Environ(), env, []string{p.epoch()})
	if _, err := p.output(env, tools, "-m", "build", "--wheel", "--no-isolation", dir); err != nil {
		return file{}, err
	}

	built, _ := filepath.Glob(filepath.Join(dir, "dist", "*.whl"))
	if len(built) != 1 {
		return file{}, fmt.Errorf("%s: the build has made %d wheels instead of one", source, len(built))
	}
	data, err := os.ReadFile(built[0])
	return file{name: filepath.Base(built[0]), data: data}, err
}

// releasePyproject returns the pyproject.toml of a directory, with the version and the licence of the release.
func (p *project) releasePyproject(dir string, legal []file) (file, error) {
	const name = "pyproject.toml"
	var settings map[string]any
	if _, err := toml.DecodeFile(filepath.Join(p.root, dir, name), &settings); err != nil {
		return file{}, err
	}
	fields, ok := settings["project"].(map[string]any)
	if !ok {
		return file{}, fmt.Errorf("%s/%s has no table [project]", dir, name)
	}

	var licenseFiles []string
	for _, f := range legal {
		licenseFiles = append(licenseFiles, f.name)
	}
	fields["version"], fields["license"], fields["license-files"] = pythonVersion(p.version), p.spdx(), licenseFiles
	if p.License == "" {
		fields["classifiers"] = []string{"Private :: Do Not Upload"} // PyPI refuses such a wheel
	}
	if p.public() {
		fields["urls"] = map[string]string{"Homepage": p.homepage()}
	}

	data, err := toml.Marshal(settings)
	return file{name: name, data: data}, err
}
