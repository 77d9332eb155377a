#!/bin/sh
# Copies the chat into a directory, and builds the client into its node_modules. It needs no npm.
set -eu
target=${1:?usage: install.sh DIRECTORY}
chat=$(dirname "$0")
client=$chat/../../../client/typescript

mkdir -p "$target/node_modules/chorale"
cp -R "$chat/server.mjs" "$chat/public" "$target"
cp "$client/package.json" "$target/node_modules/chorale"
tsc -p "$client" --outDir "$target/node_modules/chorale/dist"
