package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

const (
	typescriptDir = "client/typescript"
	packageFile   = typescriptDir + "/package.json"
)

// npmArchive returns what npm pack makes of the TypeScript client, with the version and the licence of the release.
// The file gets another name, because the Helm chart is already called chorale-VERSION.tgz.
func npmArchive(p *project) (file, error) {
	dir, err := p.copyTracked(typescriptDir)
	if err != nil {
		return file{}, err
	}
	readme, err := p.readme(typescriptDir + "/README.md")
	if err != nil {
		return file{}, err
	}
	license, err := p.licenseFile()
	if err != nil {
		return file{}, err
	}
	for _, f := range []file{license, {name: "README.md", data: readme}} {
		if err := f.writeTo(dir); err != nil {
			return file{}, err
		}
	}

	for _, args := range [][]string{
		{"run", "prepare"},
		{"pkg", "delete", "scripts", "devDependencies"}, // they need the sources, and npm warns of a script
		append([]string{"pkg", "set", "--json"}, p.npmFields()...),
		{"pack"},
	} {
		npm := exec.Command("npm", args...)
		npm.Dir = dir
		if out, err := npm.CombinedOutput(); err != nil {
			return file{}, fmt.Errorf("%s: %w\n%s", npm, err, out)
		}
	}
	data, err := os.ReadFile(filepath.Join(dir, "chorale-"+p.version+".tgz"))
	return file{name: "chorale-npm-" + p.version + ".tgz", data: data}, err
}

// npmFields returns the fields of package.json that belong to the release, as NAME=JSON.
func (p *project) npmFields() []string {
	fields := []string{fmt.Sprintf("version=%q", p.version), fmt.Sprintf("license=%q", p.spdx())}
	if p.License == "" {
		fields = append(fields, "private=true") // npm refuses to publish such a package
	}
	if p.public() {
		fields = append(fields, fmt.Sprintf("homepage=%q", p.homepage()))
	}
	return fields
}
