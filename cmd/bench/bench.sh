#!/bin/sh
# Runs a benchmark. Use it through make bench, which builds bin/chorale. The first argument names the benchmark, and
# the others go to its program. docs/reference/benchmarks.md has the published results.
set -eu
GO=${GO:-go}
bin=$PWD/bin
name=${1-}
[ $# = 0 ] || shift

# measure PACKAGE BENCHMARK TIMES runs a Go benchmark on real nodes.
measure() {
  package=$1 benchmark=$2 times=$3
  shift 3
  $GO test -C "$package" -vet=off -run '^$' -bench "$benchmark" -benchtime "$times" . -chorale "$bin/chorale" "$@"
}

case $name in
  figures) ## all published figures (70 min; needs what benchmarks.md lists, such as root); ARGS=-write or -small
    $GO run -C cmd/bench/compare . figures "$@" ;;
  compare) ## one workload on Chorale and on NATS, PostgreSQL or Kafka (Linux); ARGS='-scenarios publish -rounds 1'
    # This is a separate module, so that Chorale doesn't depend on the other systems.
    $GO run -C cmd/bench/compare . "$@" ;;
  clients) ## the clients for Python, TypeScript and Java in turn (needs python3, npm, mvn); ARGS='-task load'
    measure cmd/bench/load 'BenchmarkClients$' 7x "$@" ;;
  import) ## chorale import and publish beside the Go client, at two sizes (Linux); ARGS='-messages 20000'
    measure cmd/bench/load 'BenchmarkImport$' 5x "$@" ;;
  idle-memory) ## the memory that a node needs for each idle subscriber (Linux); ARGS='-subscribers 2000'
    measure cmd/bench/load IdleMemory 1x "$@" ;;
  topics) ## the memory and the time to start of nodes with a million topics (Linux); ARGS='-topics 10000000'
    measure cmd/bench/load ManyTopics 1x -timeout 0 "$@" ;;
  go) ## the Go benchmarks of all packages; ARGS='-bench Merge'
    $GO test -run '^$' -bench . -benchmem ./... "$@" ;;
  *)
    echo "Usage: make bench NAME=... [ARGS='...']"
    awk -F '[)] ## ' '/^  [a-z-]+[)] ## / { printf "%-14s %s\n", $1, $2 }' "$0"
    [ -z "$name" ] ;;
esac
