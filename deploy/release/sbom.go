package main

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"strings"
	"time"

	cdx "github.com/CycloneDX/cyclonedx-go"
	"github.com/google/uuid"
)

// sbom returns a software bill of materials for a binary, in the CycloneDX format.
// It lists the linked modules with their versions and licences, for users who scan for vulnerabilities.
func sbom(p *project, b *binary) (file, error) {
	sum := sha256.Sum256(b.data)
	self := component(cdx.ComponentTypeApplication, p.module, "v"+p.version)
	self.Description = summary
	self.Hashes = &[]cdx.Hash{{Algorithm: cdx.HashAlgoSHA256, Value: fmt.Sprintf("%x", sum)}}
	self.Licenses = &cdx.Licenses{{Expression: p.spdx()}}
	self.Properties = &[]cdx.Property{
		{Name: "chorale:commit", Value: p.commit},
		{Name: "chorale:target", Value: b.os + "/" + b.arch},
	}

	var components []cdx.Component
	var refs []string
	for _, d := range b.deps {
		c := component(cdx.ComponentTypeLibrary, d.path, d.version)
		var licenses cdx.Licenses
		for _, id := range d.licenses {
			licenses = append(licenses, cdx.LicenseChoice{License: &cdx.License{ID: id}})
		}
		c.Licenses = &licenses
		if d.sum != "" { // it isn't the hash of a file, so it doesn't belong in c.Hashes
			c.Properties = &[]cdx.Property{{Name: "chorale:go.sum", Value: d.sum}}
		}
		components = append(components, c)
		refs = append(refs, c.BOMRef)
	}

	bom := cdx.NewBOM()
	// A random serial number would make two builds of one commit differ.
	bom.SerialNumber = uuid.NewSHA1(uuid.NameSpaceOID, append(sum[:], p.commit...)).URN()
	bom.Metadata = &cdx.Metadata{Timestamp: p.time.Format(time.RFC3339), Component: &self}
	bom.Components = &components
	bom.Dependencies = &[]cdx.Dependency{{Ref: self.BOMRef, Dependencies: &refs}}

	var buf bytes.Buffer
	err := cdx.NewBOMEncoder(&buf, cdx.BOMFileFormatJSON).SetPretty(true).EncodeVersion(bom, cdx.SpecVersion1_6)
	return file{name: p.fileName(b, ".cdx.json"), data: buf.Bytes()}, err
}

// component describes a module. Its package URL is also the ID by which other parts of the document refer to it. The
// version of the standard library begins with "go", which the URL omits.
func component(kind cdx.ComponentType, module, version string) cdx.Component {
	url := "pkg:golang/" + module + "@" + strings.ReplaceAll(strings.TrimPrefix(version, "go"), "+", "%2B")
	return cdx.Component{Type: kind, BOMRef: url, PackageURL: url, Name: module, Version: version}
}
