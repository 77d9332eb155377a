package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
)

const (
	typescriptDir = "client/typescript"
	packageFile   = typescriptDir + "/package.json"
)

// npmArchive returns the TypeScript client as npm pack would write it. Only its name differs, because the Helm chart
// is already called chorale-VERSION.tgz.
func npmArchive(p *project) (file, error) {
	dir, err := p.copyTracked(typescriptDir)
	if err != nil {
		return file{}, err
	}
	if _, err := p.output(nil, "tsc", "--project", dir); err != nil {
		return file{}, err
	}
	files, err := readTree(os.DirFS(dir), "dist")
	if err != nil {
		return file{}, err
	}

	metadata, err := p.npmMetadata()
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
	files = append(files, license, file{name: "package.json", data: metadata}, file{name: "README.md", data: readme})

	data, err := tarFiles("package/", files, p.time)
	return file{name: "chorale-npm-" + p.version + ".tgz", data: compress(data)}, err
}

// npmMetadata returns package.json with the version and the licence of the release.
func (p *project) npmMetadata() ([]byte, error) {
	text, err := p.read(packageFile)
	if err != nil {
		return nil, err
	}

	// The values stay raw, because the order of their keys matters: Node.js takes the first of the "exports" that fits.
	var source map[string]json.RawMessage
	if err := json.Unmarshal(text, &source); err != nil {
		return nil, fmt.Errorf("%s: %w", packageFile, err)
	}
	fields := map[string]any{}
	for key, value := range source {
		fields[key] = value
	}

	delete(fields, "scripts") // they need the sources
	fields["version"] = p.version
	fields["license"] = p.spdx()
	if p.License == "" {
		fields["private"] = true // npm refuses to publish such a package
	}
	if p.public() {
		fields["homepage"] = p.homepage()
	}

	var buf bytes.Buffer
	encoder := json.NewEncoder(&buf)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", "  ")
	err = encoder.Encode(fields)
	return buf.Bytes(), err
}
