#!/bin/sh
# Runs Maven without a network, with the libraries and plug-ins of Debian 12. README.md lists the packages.
#
#     ./mvn-offline.sh package
#
# Maven writes to its local repository, so it gets a temporary one with links to Debian's files. To keep what
# "install" adds for a later call, set MAVEN_REPOSITORY to a directory.
set -eu

repository=${MAVEN_REPOSITORY:-}
if [ -z "$repository" ]; then
  case " $* " in
    *' install '*) echo 'install would go to a temporary repository: set MAVEN_REPOSITORY to a directory' >&2; exit 2 ;;
  esac
  repository=$(mktemp -d)
  trap 'rm -rf "$repository"' EXIT
fi
[ -d "$repository/org/apache/maven" ] || cp -Rs /usr/share/maven-repo/. "$repository"

# A build is too short to gain from the optimizing compiler.
export MAVEN_OPTS="${MAVEN_OPTS:--XX:TieredStopAtLevel=1 -XX:+UseSerialGC}"
mvn --offline --batch-mode -Dmaven.repo.local="$repository" -Dsurefire.version=2.22.3 "$@"
