package main

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"chorale/internal/must"
)

const mitText = "Permission is hereby granted, free of charge, to any\nperson obtaining a copy of this software"

func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("got %v, want an error with %q", err, want)
	}
}

func TestLegalTexts(t *testing.T) {
	dir := t.TempDir()
	for _, name := range []string{
		"LICENSE", "m/LICENSE.md", "m/NOTICE", "m/license.go", "m/a/COPYING", "m/a/b/b.go", "m/unused/LICENSE",
	} {
		must.OK(t, file{name: name}.writeTo(dir))
	}
	texts, err := legalTexts(filepath.Join(dir, "m"), []string{filepath.Join(dir, "m/a/b")})
	must.OK(t, err)
	var got []string
	for _, text := range texts {
		got = append(got, text.name)
	}
	if want := []string{"LICENSE.md", "NOTICE", "a/COPYING"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestIdentify(t *testing.T) {
	mit, notice := file{name: "LICENSE", data: []byte(mitText)}, file{name: "NOTICE", data: []byte("By us.")}
	if got, err := identify([]file{mit, notice}); err != nil || !slices.Equal(got, []string{"MIT"}) {
		t.Errorf("got %q, %v; want MIT", got, err)
	}
	_, err := identify([]file{notice})
	wantError(t, err, "no licence file")
	_, err = identify([]file{mit, {name: "a/COPYING", data: []byte("GNU GENERAL PUBLIC LICENSE Version 3")}})
	wantError(t, err, "a/COPYING has an unknown licence")
}

func TestUnsupportedDockerfile(t *testing.T) {
	for _, line := range []string{"FROM debian", "RUN true", "COPY other /", `ENV A="b c"`, "HEALTHCHECK NONE"} {
		_, _, err := parseDockerfile("FROM scratch\n"+line+"\n", nil)
		wantError(t, err, line)
	}
}

func TestInvalidArguments(t *testing.T) {
	out := t.TempDir()
	wantError(t, run("../..", out, "0.1", "", "", false), "invalid version")
	wantError(t, run("../..", out, "0.1.0", "linux/386", "", false), "Choose from: linux/amd64")
	wantError(t, run("../..", out, "0.1.0", "", "msi", false), "Choose from: archive")
	wantError(t, run("../..", out, "0.1.0", "darwin/arm64", "deb", false), "nothing to build")
	wantError(t, run("../..", out, "0.0.0", "", "wheel", true), "doesn't have the tag v0.0.0")
	for _, name := range []string{pyprojectFile, pythonInitFile, packageFile, pomFile} {
		wantError(t, run("../..", out, "0.0.0", "", "wheel", true), name+" doesn't have the version 0.0.0")
	}
}

// TestUnfinishedPages uses its own repository, so that it also passes on the commit of a release.
func TestUnfinishedPages(t *testing.T) {
	pages := map[string]string{
		"SECURITY.md":            "Contact: TO BE FILLED IN",
		"README.md":              "There is no public download yet.",
		"docs/how-to/install.md": "There is no public download yet.",
		"CHANGELOG.md":           "## Unreleased",
	}
	repo := shell{dir: t.TempDir(), env: []string{"GIT_CONFIG_GLOBAL=/dev/null"}}
	repo.run(t, "git init -q; git -c user.name=Test -c user.email=test@example.com commit -q --allow-empty -m Test")
	clients := []string{pyprojectFile, pythonInitFile, packageFile, pomFile}
	for _, name := range append(clients, "go.mod", "deploy/release/project.json") {
		must.OK(t, file{name: name, data: []byte("{}")}.writeTo(repo.dir))
	}
	for name, text := range pages {
		must.OK(t, file{name: name, data: []byte(text)}.writeTo(repo.dir))
	}

	err := run(repo.dir, t.TempDir(), "0.1.0", "", "wheel", true)
	for name := range pages {
		wantError(t, err, name+" still says")
	}
}

func TestMissingTools(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	err := build(nil, t.TempDir(), allTargets, allArtifacts)
	wantError(t, err, "npm needs npm (part of Node.js)")
	wantError(t, err, "jar needs mvn")
	wantError(t, err, ",notices,pom,")
}
