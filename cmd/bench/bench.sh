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
  figures) ## all published figures (30 min; needs Linux, root, PostgreSQL, psycopg2, 40 GB); ARGS=-write or -small
    $GO run -C cmd/bench/compare . figures "$@" ;;
  compare) ## one workload on Chorale and on NATS or PostgreSQL (Linux); ARGS='-scenarios publish -rounds 1'
    # This is a separate module, so that Chorale doesn't depend on the other systems.
    $GO run -C cmd/bench/compare . "$@" ;;
  history) ## recoveries while the history of a node grows (Linux); ARGS='-steps 10M,100M -stream FILE'
    $GO build -o bin/history ./cmd/bench/history
    bin/history -json bin/history.json -plot bin/history.svg "$@" ;;
  splits) ## what readers pay for one history under three splits; ARGS='-stream FILE -length 3laps'
    $GO build -o bin/splits ./cmd/bench/splits
    bin/splits -stream internal/tsv/testdata/forge.tsv.zst -json bin/splits.json "$@" ;;
  clients) ## the clients for Python, TypeScript and Java in turn (needs python3, tsc, javac, Jackson); ARGS='-task load'
    measure cmd/bench/load 'BenchmarkClients$' 7x "$@" ;;
  console) ## the console among a million topics, and what it costs a publisher (needs chromium)
    measure node/web/console/browsertest Console 8x -timeout 30m "$@" ;;
  deletions) ## a cluster that has deleted 100,000 topics one by one, and one that never had them
    measure cmd/bench/load Deletions 1x "$@" ;;
  fairness) ## a quiet tenant beside a noisy one, with and without --fair-share
    measure cmd/bench/load FairShare 3x "$@" ;;
  idle-groups) ## a publisher beside 10,000 idle consumer groups, among a million topics (Linux)
    measure cmd/bench/load IdleGroups 1x "$@" ;;
  mirror) ## a mirror's rate, with 50 ms of delay each way, and its source's top rate
    measure cmd/bench/mirror Rate 1x "$@" ;;
  takeover) ## how fast slots move after a consumer is killed, cut off or paused (Linux); ARGS='--count 3'
    $GO build -o bin/chorale-chaos ./cmd/chorale-chaos
    bin/chorale-chaos run takeover --out bin/chaos-runs "$@" ;;
  go) ## the Go benchmarks of all packages; ARGS='-bench Merge'
    $GO test -run '^$' -bench . -benchmem ./... "$@" ;;
  *)
    echo "Usage: make bench NAME=... [ARGS='...']"
    awk -F '[)] ## ' '/^  [a-z-]+[)] ## / { printf "%-14s %s\n", $1, $2 }' "$0"
    [ -z "$name" ] ;;
esac
