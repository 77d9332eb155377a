package main

import (
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"
)

// This file builds the Python client's package without Python's build tools. It knows only the settings that the
// project uses, and refuses others, which the wheel would silently lack.

const (
	pythonDir     = "client/python"
	pyprojectFile = pythonDir + "/pyproject.toml"
)

// pyproject is the table "project" of pyproject.toml.
type pyproject struct {
	Name, Version, Description, Readme string

	License        string // the wheel has the licence of the project, which make set-license also writes here
	RequiresPython string `toml:"requires-python"`

	EntryPoints map[string]map[string]string `toml:"entry-points"`
	Extras      map[string][]string          `toml:"optional-dependencies"`
}

func (p *project) pyproject() (pyproject, error) {
	text, err := p.read(pyprojectFile)
	if err != nil {
		return pyproject{}, err
	}

	var doc struct{ Project pyproject }
	meta, err := toml.Decode(string(text), &doc)
	if err != nil {
		return pyproject{}, fmt.Errorf("%s: %w", pyprojectFile, err)
	}

	for _, key := range meta.Undecoded() {
		if key[0] == "project" {
			return pyproject{}, fmt.Errorf("%s: the wheel would lack %s. Add it in deploy/release", pyprojectFile, key)
		}
	}
	return doc.Project, nil
}

// pythonVersion returns a version as Python spells it.
var pythonVersion = strings.NewReplacer("-alpha.", "a", "-beta.", "b", "-rc.", "rc").Replace

// wheel returns the Python client as a wheel: a zip file of the sources and a directory of metadata.
func wheel(p *project) (file, error) {
	py, err := p.pyproject()
	if err != nil {
		return file{}, err
	}

	files, err := p.tracked(pythonDir + "/chorale")
	if err != nil {
		return file{}, err
	}
	for i := range files {
		files[i].name = "chorale/" + files[i].name
	}

	license, err := p.licenseFile()
	if err != nil {
		return file{}, err
	}
	metadata, err := p.wheelMetadata(py)
	if err != nil {
		return file{}, err
	}

	var entryPoints []byte
	for _, group := range slices.Sorted(maps.Keys(py.EntryPoints)) {
		entryPoints = fmt.Appendf(entryPoints, "[%s]\n", group)
		for _, name := range slices.Sorted(maps.Keys(py.EntryPoints[group])) {
			entryPoints = fmt.Appendf(entryPoints, "%s = %s\n", name, py.EntryPoints[group][name])
		}
	}

	const format = "Wheel-Version: 1.0\nGenerator: chorale-release\nRoot-Is-Purelib: true\nTag: py3-none-any\n"
	base := notAWord.ReplaceAllString(strings.ToLower(py.Name), "_") + "-" + pythonVersion(p.version)
	info := base + ".dist-info/"
	files = append(files,
		file{name: info + "licenses/LICENSE", data: license.data},
		file{name: info + "METADATA", data: metadata},
		file{name: info + "WHEEL", data: []byte(format)},
		file{name: info + "entry_points.txt", data: entryPoints})

	// RECORD lists each file with its hash and size, and itself without them.
	var record []byte
	for _, f := range files {
		sum := sha256.Sum256(f.data)
		record = fmt.Appendf(record, "%s,sha256=%s,%d\n", f.name, base64.RawURLEncoding.EncodeToString(sum[:]), len(f.data))
	}
	files = append(files, file{name: info + "RECORD", data: append(record, info+"RECORD,,\n"...)})

	data, err := zipFiles(files, p.time)
	return file{name: base + "-py3-none-any.whl", data: data}, err
}

func (p *project) wheelMetadata(py pyproject) ([]byte, error) {
	text := fmt.Appendf(nil, "Metadata-Version: 2.4\nName: %s\nVersion: %s\nSummary: %s\nRequires-Python: %s\n",
		py.Name, pythonVersion(p.version), py.Description, py.RequiresPython)
	text = fmt.Appendf(text, "License-Expression: %s\nLicense-File: LICENSE\n", p.spdx())
	if p.License == "" {
		text = append(text, "Classifier: Private :: Do Not Upload\n"...) // PyPI refuses such a wheel
	}
	if p.public() {
		text = fmt.Appendf(text, "Project-URL: Homepage, %s\n", p.homepage())
	}
	for _, extra := range slices.Sorted(maps.Keys(py.Extras)) {
		text = fmt.Appendf(text, "Provides-Extra: %s\n", extra)
		for _, requirement := range py.Extras[extra] {
			text = fmt.Appendf(text, "Requires-Dist: %s; extra == %q\n", requirement, extra)
		}
	}

	readme, err := p.readme(pythonDir + "/" + py.Readme)
	return fmt.Appendf(text, "Description-Content-Type: text/markdown\n\n%s", readme), err
}
