#!/bin/sh
# Copies the chat into a directory, and installs the client there with npm.
set -eu
target=${1:?usage: install.sh DIRECTORY}
chat=$(cd "$(dirname "$0")" && pwd)

mkdir -p "$target"
cp -R "$chat/server.mjs" "$chat/public" "$target"
cd "$target"

# The client is built in a copy, so that several installations can run at once. If this script is killed, the copy
# goes with the target.
build=$(mktemp -d "$PWD/build.XXXXXX")
trap 'rm -rf "$build"' EXIT
(cd "$chat/../../../client/typescript" && cp -R .npmrc ./*.json README.md src "$build")
export NODE_DISABLE_COMPILE_CACHE=1 # npm would leave this cache in the temporary directory
archive=$(npm pack --silent --foreground-scripts=false "$build")
npm install --prefix . --ignore-scripts --no-audit --no-fund "./$archive"
