#!/bin/sh
# Formats Java with Eclipse's formatter, which Maven downloads. make check-format and make format call it.
#
#     client/java/format.sh --check|--write FILE...
set -eu

here=$(dirname "$0")
quick_start='-XX:TieredStopAtLevel=1 -XX:+UseSerialGC'
classpath=$(mktemp)
trap 'rm -f "$classpath"' EXIT

MAVEN_OPTS=${MAVEN_OPTS:-$quick_start} mvn --quiet --batch-mode --file "$here/format-pom.xml" \
  dependency:build-classpath -Dmdep.outputFile="$classpath"
java $quick_start -classpath "@$classpath" "$here/Format.java" "$@"
