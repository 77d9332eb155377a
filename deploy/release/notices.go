package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"runtime/debug"
	"slices"
	"strings"
)

// The licences of other projects require that their texts ship with the binary. This file finds these texts and joins
// them in THIRD-PARTY-NOTICES. A missing or unknown licence stops the release, so that a person reviews it.

const noticesFile = "THIRD-PARTY-NOTICES"

// stdlib is the name of Go's runtime and standard library in vulnerability databases.
const stdlib = "stdlib"

// A dependency is code from another project that is linked into a binary.
type dependency struct {
	path, version string
	sum           string   // as in go.sum; empty for stdlib
	texts         []file   // licences and notices, sorted by name
	licenses      []string // the SPDX identifiers of the texts, sorted
}

// pythonLicense is the copy of our own licence that make set-license gives the Python package.
const pythonLicense = "client/python/LICENSE"

// listedPackage is a part of the output of go list.
type listedPackage struct {
	Dir        string
	Root       string
	EmbedFiles []string
	Module     *struct{ Path, Dir string } // nil in the standard library
}

// dependencies returns the modules in a binary. A module may contain code under other licences, so this looks in each
// directory that contributes to the binary, and in its parents.
func (p *project) dependencies(b *binary, info *debug.BuildInfo) ([]*dependency, error) {
	args := append([]string{"list", "-deps", "-json=Dir,Root,EmbedFiles,Module"}, b.packages()...)
	list, err := p.output(goEnv(b.os, b.arch), "go", args...)
	if err != nil {
		return nil, err
	}

	roots, dirs := map[string]string{}, map[string][]string{} // by module
	for dec := json.NewDecoder(bytes.NewReader(list)); dec.More(); {
		var pkg listedPackage
		if err := dec.Decode(&pkg); err != nil {
			return nil, err
		}

		module, root := stdlib, pkg.Root
		if pkg.Module != nil {
			module, root = pkg.Module.Path, pkg.Module.Dir
		}
		roots[module] = root
		dirs[module] = append(dirs[module], pkg.Dir)
		for _, name := range pkg.EmbedFiles {
			dirs[module] = append(dirs[module], filepath.Dir(filepath.Join(pkg.Dir, name)))
		}
	}

	deps := []*dependency{{path: stdlib, version: info.GoVersion}}
	for _, m := range info.Deps {
		if m.Replace != nil {
			return nil, fmt.Errorf("go.mod replaces %s, so go install would fail. Remove the directive", m.Path)
		}
		deps = append(deps, &dependency{path: m.Path, version: m.Version, sum: m.Sum})
	}

	for _, d := range deps {
		d.texts, err = legalTexts(roots[d.path], dirs[d.path])
		if err != nil {
			return nil, err
		}
		d.licenses, err = identify(d.texts)
		if err != nil {
			return nil, fmt.Errorf("%s %s: %w", d.path, d.version, err)
		}
	}

	// Code that was copied into this repository, such as a script for the console, has its licence next to it.
	copied, err := legalTexts(roots[p.module], dirs[p.module])
	if err != nil {
		return nil, err
	}
	for _, text := range copied {
		if dir, name := filepath.Split(text.name); dir != "" && text.name != pythonLicense {
			d := &dependency{path: p.module + "/" + text.name, version: "v" + p.version}
			d.texts = []file{{name: name, data: text.data}}
			d.licenses, err = identify(d.texts)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", dir, err)
			}
			deps = append(deps, d)
		}
	}
	slices.SortFunc(deps, func(a, b *dependency) int { return cmp.Compare(a.path, b.path) })
	return deps, nil
}

var (
	licenseName = regexp.MustCompile(`(?i)^((un)?licen[sc]e|copying)([-._].*)?$`)
	noticeName  = regexp.MustCompile(`(?i)^(notice|patents|copyright)([-._].*)?$`)
)

// legalTexts reads the licences and notices in dirs and in their parents, up to root. Their names are relative to root.
func legalTexts(root string, dirs []string) ([]file, error) {
	all := map[string]bool{}
	for _, dir := range dirs {
		for ; len(dir) >= len(root) && !all[dir]; dir = filepath.Dir(dir) {
			all[dir] = true
		}
	}

	var texts []file
	for _, dir := range slices.Sorted(maps.Keys(all)) {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return nil, err
		}
		for _, e := range entries {
			legal := licenseName.MatchString(e.Name()) || noticeName.MatchString(e.Name())
			if !legal || e.IsDir() || filepath.Ext(e.Name()) == ".go" {
				continue
			}

			name := filepath.Join(dir, e.Name())
			data, err := os.ReadFile(name)
			if err != nil {
				return nil, err
			}
			texts = append(texts, file{name: name[len(root)+1:], data: data})
		}
	}
	return texts, nil
}

// knownLicenses has phrases that identify the licences that a dependency may have, in lower case.
var knownLicenses = []struct{ id, phrase, unless string }{
	{id: "Apache-2.0", phrase: "apache license version 2 0"},
	{id: "BSD-2-Clause", phrase: "redistributions in binary form must reproduce", unless: "endorse or promote"},
	{id: "BSD-3-Clause", phrase: "endorse or promote products derived from this software"},
	{id: "ISC", phrase: "distribute this software for any purpose with or without fee is hereby granted"},
	{id: "MIT", phrase: "permission is hereby granted free of charge to any person obtaining a copy"},
	{id: "MPL-2.0", phrase: "mozilla public license version 2 0"},
}

var notAWord = regexp.MustCompile(`[^a-z0-9]+`)

// identify returns the licences in texts. It fails if there is none, or if a licence file has none that it knows.
func identify(texts []file) ([]string, error) {
	ids := map[string]bool{}
	for _, text := range texts {
		if !licenseName.MatchString(filepath.Base(text.name)) {
			continue
		}

		words := notAWord.ReplaceAllString(strings.ToLower(string(text.data)), " ")
		known := false
		for _, l := range knownLicenses {
			if strings.Contains(words, l.phrase) && (l.unless == "" || !strings.Contains(words, l.unless)) {
				ids[l.id] = true
				known = true
			}
		}
		if !known {
			return nil, fmt.Errorf("%s has an unknown licence. Read it. If Chorale can comply with it, "+
				"add it to knownLicenses in deploy/release", text.name)
		}
	}

	if len(ids) == 0 {
		return nil, fmt.Errorf("found no licence file, so the code can't be distributed")
	}
	return slices.Sorted(maps.Keys(ids)), nil
}

func notices(p *project, b *binary) (file, error) {
	return file{name: p.fileName(b, ".notices.txt"), data: noticesText(b.deps)}, nil
}

func noticesText(deps []*dependency) []byte {
	text := []byte(`Chorale contains unmodified code from the projects below. "stdlib" is Go's runtime
and standard library, whose source is at https://go.dev/dl/. To get the source of
a module, run: go mod download -json MODULE@VERSION

`)
	for _, d := range deps {
		text = fmt.Appendf(text, "%s %s (%s)\n", d.path, d.version, strings.Join(d.licenses, ", "))
	}

	rule := strings.Repeat("=", 80)
	for _, d := range deps {
		for _, t := range d.texts {
			text = fmt.Appendf(text, "\n%s\n%s %s: %s\n%s\n\n%s\n", rule, d.path, d.version, t.name, rule,
				bytes.TrimRight(t.data, "\r\n"))
		}
	}
	return text
}
