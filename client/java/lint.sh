#!/bin/sh
# Checks Java files with Error Prone, which Maven downloads. Each warning is an error. make check-format calls it.
#
#     client/java/lint.sh FILE...
set -eu

here=$(dirname "$0")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

export MAVEN_OPTS="${MAVEN_OPTS:--XX:TieredStopAtLevel=1 -XX:+UseSerialGC}"
classpath() {
  mvn --quiet --batch-mode --file "$here/$1" dependency:build-classpath -Dmdep.outputFile="$work/classpath" >&2
  cat "$work/classpath"
}
linter=$(classpath lint-pom.xml)
libraries=$(classpath pom.xml)

# Error Prone uses the internals of javac.
jvm='-J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC'
for package in api code comp file main model parser processing tree util; do
  jvm="$jvm -J--add-opens=jdk.compiler/com.sun.tools.javac.$package=ALL-UNNAMED"
done

# javac also compiles the files that the named ones use. Those of release 0.1.0 are older than this check.
older=$(paste -sd '|' "$here/../../.ci/older-java")
# A program of one file has no package.
plugin="ErrorProne -XepExcludedPaths:.*($older) -Xep:DefaultPackage:OFF"

javac $jvm -Werror "-Xplugin:$plugin" -processorpath "$linter" -XDcompilePolicy=simple --should-stop=ifError=FLOW \
  -sourcepath "$here/src/main/java:$here/src/test/java" -classpath "$libraries" -d "$work" "$@"
