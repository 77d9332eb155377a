#!/bin/sh
# Formats Java with Debian's packages of Eclipse's formatter. make check-format and make format call it.
#
#     client/java/format.sh --check|--write FILE...
#
# A missing package is only an error if REQUIRE_PROGRAMS is set.
set -eu

jars=/usr/share/java
for part in jdt-core text core-resources osgi; do
  if [ ! -e $jars/eclipse-$part.jar ]; then
    echo "SKIPPED the format of Java, because the package libeclipse-$part-java is not installed"
    [ -z "${REQUIRE_PROGRAMS:-}" ]
    exit
  fi
done

classes=$(printf %s: $jars/eclipse-*.jar $jars/equinox-*.jar $jars/osgi.*.jar)
exec java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -classpath "${classes%:}" "$(dirname "$0")/Format.java" "$@"
