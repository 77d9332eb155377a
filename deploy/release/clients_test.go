package main

import (
	"os"
	"path/filepath"
	"testing"

	"chorale/internal/must"
)

// TestClients installs the npm archive and the jar in empty projects, without a network. A program in each project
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
		need(t, "mvn --version && test -d /usr/share/maven-repo/org/apache/maven/plugins/maven-install-plugin")
		user := newProject(t, "maven", "jar,pom,sources-jar")
		script := must.Get(filepath.Abs(filepath.Join("../..", javaDir, "mvn-offline.sh")))
		user.env = append(user.env, "MAVEN_REPOSITORY="+t.TempDir(), "MVN="+script)

		base := "$RELEASE/chorale-" + version
		user.run(t, `"$MVN" install:install-file -Dfile=`+base+".jar -DpomFile="+base+".pom -Dsources="+base+"-sources.jar")
		user.run(t, `"$MVN" package; java -jar target/hello-1.jar $ADDRESS`, "maven hello")
		user.run(t, "jar tf "+base+".jar | head -1", "META-INF/MANIFEST.MF")
		user.run(t, "jar tf "+base+"-sources.jar", "chorale/Client.java", "META-INF/LICENSE")
	})
}
