// Package javatest compiles programs that use the Java client, for tests in Go. It calls javac, which starts much
// faster than Maven. Maven only provides the client's libraries, once for each version of pom.xml.
package javatest

import (
	"crypto/sha256"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"chorale/internal/installed"
)

// quickStart makes a JVM favor its start over its later speed.
const quickStart = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"

// Require ends the test unless Compile and Maven have what they need. See package installed.
func Require(t testing.TB) {
	t.Helper()
	installed.Program(t, "javac")
	installed.Program(t, "mvn")
}

// Maven returns the command that runs Maven in the folder dir.
func Maven(dir string, args ...string) *exec.Cmd {
	cmd := exec.Command("mvn", append([]string{"--batch-mode", "--no-transfer-progress"}, args...)...)
	cmd.Dir = dir
	cmd.Env = append([]string{"MAVEN_OPTS=" + quickStart}, os.Environ()...)
	return cmd
}

// Libraries returns the class path of the libraries that the client in the folder client needs. It keeps them in the
// user's cache, so a test that gives up its network can call it beforehand.
func Libraries(client string) (string, error) {
	pom, err := os.ReadFile(filepath.Join(client, "pom.xml"))
	if err != nil {
		return "", err
	}
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}

	dir := filepath.Join(cache, "chorale-javatest", fmt.Sprintf("%x", sha256.Sum256(pom)))
	if _, err := os.Stat(dir); err != nil {
		if err := download(client, dir); err != nil {
			return "", err
		}
	}
	jars, err := filepath.Glob(filepath.Join(dir, "*.jar"))
	return strings.Join(jars, ":"), err
}

// download creates dir with all libraries in it, even if several processes do so at once.
func download(client, dir string) error {
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return err
	}
	draft, err := os.MkdirTemp(filepath.Dir(dir), "draft")
	if err != nil {
		return err
	}
	defer os.RemoveAll(draft)

	maven := Maven(client, "dependency:copy-dependencies", "-DincludeScope=runtime", "-DoutputDirectory="+draft,
		"-Dchorale.target="+filepath.Join(draft, "target"))
	if out, err := maven.CombinedOutput(); err != nil {
		return fmt.Errorf("get the Java libraries: %w\n%s", err, out)
	}

	err = os.Rename(draft, dir)
	if os.IsExist(err) {
		return nil
	}
	return err
}

// Compile compiles a source file, and the client in the folder client, into the folder classes. It returns the
// arguments for java that come before the name of the main class. They favor a quick start over speed.
func Compile(client, source, classes string) ([]string, error) {
	libraries, err := Libraries(client)
	if err != nil {
		return nil, err
	}

	javac := exec.Command("javac", "-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC",
		"-Xlint:all", "-Werror", "-d", classes,
		"-classpath", libraries, "-sourcepath", filepath.Join(client, "src/main/java"), source)
	if out, err := javac.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("compile %s: %w\n%s", source, err, out)
	}
	return append(strings.Fields(quickStart), "-classpath", classes+":"+libraries), nil
}
