package main

import (
	"archive/zip"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
)

// This file builds the three files that a Maven repository has for the Java client.

const (
	javaDir = "client/java"
	pomFile = javaDir + "/pom.xml"
)

// The indentation tells the elements of the project from those of its dependencies.
var (
	pomVersion  = regexp.MustCompile(`(?m)^  <version>(.*)</version>`)
	pomLicenses = regexp.MustCompile(`(?m)^(  <description>.*\n)(  <licenses>.*\n)?`)
)

// pom returns pom.xml with the version and the licence of the release.
func pom(p *project) (file, error) {
	text, err := p.read(pomFile)
	if err != nil {
		return file{}, err
	}
	if !pomVersion.Match(text) || !pomLicenses.Match(text) {
		return file{}, fmt.Errorf("%s needs a version and a description, each on one line after two spaces", pomFile)
	}

	added := "  <licenses><license><name>" + p.spdx() + "</name></license></licenses>\n"
	if p.public() {
		added += "  <url>" + p.homepage() + "</url>\n"
	}
	text = pomLicenses.ReplaceAll(text, []byte("${1}"+added))
	text = pomVersion.ReplaceAll(text, []byte("  <version>"+p.version+"</version>"))
	return file{name: "chorale-" + p.version + ".pom", data: text}, nil
}

// jar builds the client with Maven. It packs the result again, because Maven takes the modes of files from the disk.
func jar(p *project) (file, error) {
	dir, err := p.copyTracked(javaDir)
	if err != nil {
		return file{}, err
	}
	versioned, err := pom(p)
	if err != nil {
		return file{}, err
	}
	versioned.name = "pom.xml"
	if err := versioned.writeTo(dir); err != nil {
		return file{}, err
	}
	if _, err := p.output(nil, "mvn", "--quiet", "--batch-mode", "-f", dir, "-Dmaven.test.skip", "package"); err != nil {
		return file{}, err
	}

	name := "chorale-" + p.version + ".jar"
	built, err := zip.OpenReader(filepath.Join(dir, "target", name))
	if err != nil {
		return file{}, err
	}
	defer built.Close()
	files, err := readTree(built, ".")
	if err != nil {
		return file{}, err
	}
	return p.packJar(name, files)
}

// sourcesJar returns the sources of the client, from which an IDE shows the documentation.
func sourcesJar(p *project) (file, error) {
	files, err := p.tracked(javaDir + "/src/main/java")
	if err != nil {
		return file{}, err
	}
	return p.packJar("chorale-"+p.version+"-sources.jar", files)
}

// packJar returns a jar with the files and the licence.
func (p *project) packJar(name string, files []file) (file, error) {
	license, err := p.licenseFile()
	if err != nil {
		return file{}, err
	}
	license.name = "META-INF/LICENSE"

	// JarInputStream finds META-INF/MANIFEST.MF only if it is the first file. So the licence goes last.
	data, err := zipFiles(append(slices.SortedFunc(slices.Values(files), byName), license), p.time)
	return file{name: name, data: data}, err
}
