package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"chorale/internal/must"
)

// TestClients installs the npm archive and the jar in empty projects. A program in each project
// publishes to a real node, and reads the message back.
func TestClients(t *testing.T) {
	slowOnLinux(t)
	const version = "0.0.1-rc.2" // also in testdata/maven/pom.xml
	program := filepath.Join(t.TempDir(), "chorale")
	shell{dir: "../.."}.run(t, "go build -ldflags '-s -w' -o "+program+" ./cmd/chorale")
	_, address := serve(t, program)

	// newProject copies a folder of testdata, and builds the artifacts in the directory $RELEASE.
	newProject := func(t *testing.T, folder, artifacts string) shell {
		out := shell{dir: t.TempDir()}
		must.OK(t, run("../..", out.dir, version, "", artifacts, false))
		out.run(t, "sha256sum --check --strict SHA256SUMS")

		user := shell{dir: t.TempDir(), env: []string{"RELEASE=" + out.dir, "ADDRESS=" + address}}
		must.OK(t, os.CopyFS(user.dir, os.DirFS(filepath.Join("testdata", folder))))
		return user
	}

	t.Run("npm", func(t *testing.T) {
		need(t, "npm --version")
		user := newProject(t, "npm", "npm")
		user.env = append(user.env, "npm_config_cache="+t.TempDir(), "npm_config_offline=true")

		user.run(t, "npm init --yes; npm install $RELEASE/chorale-npm-*.tgz; npm ls", "chorale@"+version)
		user.run(t, "node hello.mjs $ADDRESS", "npm hello")
		user.run(t, `node --input-type=module -e 'console.log(import.meta.resolve("chorale"))'`, "/dist/node.js")
	})

	t.Run("maven", func(t *testing.T) {
		need(t, "mvn --version")
		user := newProject(t, "maven", "jar,pom,sources-jar")

		_, hello, _ := strings.Cut(string(must.Get(os.ReadFile("../../"+javaDir+"/README.md"))), "```java\n")
		hello, _, _ = strings.Cut(strings.ReplaceAll(hello, "localhost:7071", address), "```")
		must.OK(t, os.WriteFile(filepath.Join(user.dir, "Hello.java"), []byte(hello), 0o644))

		// This installs the test's version in the user's Maven repository, as the guide does with that of a release.
		base := "$RELEASE/chorale-" + version
		user.run(t, "mvn -B install:install-file -Dfile="+base+".jar -DpomFile="+base+".pom -Dsources="+base+"-sources.jar")
		user.run(t, "mvn -B package; java -jar target/hello-1.jar", "app/hello: world")
		user.run(t, "jar tf "+base+".jar | head -1", "META-INF/MANIFEST.MF")
		user.run(t, "jar tf "+base+"-sources.jar", "chorale/Client.java", "META-INF/LICENSE")
	})
}
