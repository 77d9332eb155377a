// Package javatest compiles programs that use the Java client, for tests in Go. It calls javac, which starts much
// faster than Maven.
package javatest

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"chorale/internal/installed"
)

// jackson is where Debian installs the client's dependency.
const jackson = "/usr/share/java/jackson-core.jar"

// Require ends the test unless Compile has what it needs. See package installed.
func Require(t testing.TB) {
	t.Helper()
	installed.Program(t, "javac")
	_, err := os.Stat(jackson)
	installed.Require(t, "Jackson (package libjackson2-core-java)", err)
}

// Compile compiles a source file, and the client in the folder client, into the folder classes. It returns the
// arguments for java that come before the name of the main class. They favor a quick start over speed.
func Compile(client, source, classes string) ([]string, error) {
	javac := exec.Command("javac", "-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC",
		"-Xlint:all", "-Werror", "-encoding", "UTF-8", "-d", classes,
		"-classpath", jackson, "-sourcepath", filepath.Join(client, "src/main/java"), source)
	if out, err := javac.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("compile %s: %w\n%s", source, err, out)
	}
	return []string{"-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-classpath", classes + ":" + jackson}, nil
}
