#!/bin/sh
# Runs a suite of tests that needs other programs or much time. Use it through make suite, which builds bin/chorale.
# The first argument names the suite, and the others go to its tests.
set -eu
GO=${GO:-go}
bin=$PWD/bin
PATH=$bin/tools:$PATH
name=${1-}
[ $# = 0 ] || shift

# needs ends the suite unless the programs are installed. Among the short versions, that is only an error if
# REQUIRE_PROGRAMS is set.
needs() {
  for program; do
    command -v "$program" >/dev/null && continue
    if [ -n "${OPTIONAL-}" ] && [ -z "${REQUIRE_PROGRAMS-}" ]; then
      echo "SKIPPED the suite $name, because it needs $program"
      exit 0
    fi
    echo "the suite $name needs $program, which isn't installed" >&2
    exit 1
  done
}

# from_conda installs conda-forge's build of a program in bin/tools, if micromamba is there.
from_conda() {
  command -v micromamba >/dev/null && mkdir -p "$bin/tools" &&
    micromamba create --quiet --yes --prefix "$bin/conda/$1" --override-channels --channel conda-forge "$1" >/dev/null &&
    ln -sf "../conda/$1/bin/$1" "$bin/tools/$1"
}

# tool installs a Go program in bin/tools. It does that outside the module, so that Chorale doesn't depend on the program.
tool() {
  case $1 in
    actionlint) package=github.com/rhysd/actionlint/cmd/actionlint@v1.7.12 ;;
    grpcurl) package=github.com/fullstorydev/grpcurl/cmd/grpcurl@v1.9.4 ;;
    helm) package=helm.sh/helm/v4/cmd/helm@v4.3.3 ;;
    versitygw) package=github.com/versity/versitygw/cmd/versitygw@v1.12.0 ;;
  esac
  # Compiling grpcurl takes minutes.
  if [ "$1" = grpcurl ] && [ ! -x "$bin/tools/$1" ]; then from_conda "$1" || true; fi
  [ -x "$bin/tools/$1" ] || GOBIN=$bin/tools $GO install -ldflags '-s -w' "$package" || true
  needs "$bin/tools/$1"
}

# run tests the package in a directory. Some are modules of their own, so that Chorale doesn't depend on their libraries.
run() {
  dir=$1
  shift
  $GO test -C "$dir" -vet=off -count=1 -timeout 0 "$@"
}

# build_old builds the commit $1 as $2/chorale. The source of that commit is in $2. Further arguments go to go build.
build_old() {
  version=$1 dir=$2
  shift 2
  $GO build -C "$dir" "$@" -ldflags "-s -w -X main.version=$version" -o "$dir/chorale" ./cmd/chorale
}

# build_old_quickly takes most libraries in today's version, which is compiled already. That saves minutes. The
# libraries that decide what nodes store and send to each other keep the version of the commit.
build_old_quickly() {
  kept=$($GO list -C "$2" -m -f '-replace={{.Path}}={{.Path}}@{{.Version}}' go.etcd.io/bbolt github.com/klauspost/compress \
    github.com/hashicorp/raft github.com/hashicorp/raft-boltdb/v2 github.com/hashicorp/memberlist \
    github.com/hashicorp/go-msgpack/v2 google.golang.org/protobuf) &&
    cp go.mod "$2/today.mod" && cp go.sum "$2/today.sum" && $GO mod edit $kept "$2/today.mod" &&
    build_old "$1" "$2" -mod=mod -modfile today.mod
}

# timed runs another suite, and says how long it took.
timed() {
  began=$(date +%s) code=0
  "$0" "$@" || code=$?
  echo "== suite $1: ended after $(($(date +%s) - began)) s"
  return $code
}

# short runs the short version of another suite. Most have only one version.
short() {
  case $1 in
    console) timed console -short -topics 20000 -groups 1000 ;;
    objects)
      timed objects -run 'TestObjectStore|TestCrowdDuringFailures' -history 256 -local 128 -rounds 1 \
        -kept 16 -clients 300 -outage 10s ;;
    planted)
      [ "$(uname)" = Linux ] || { echo 'SKIPPED the suite planted, because it needs Linux'; return; }
      # One bug for each kind of evidence: a lost message, a crash, a client's violation, and files that differ.
      timed planted -run 'TestChaos$/^(ack-before-commit|unsynced-votes|tip-hand-off|one-node-differs)$' ;;
    *) timed "$1" ;;
  esac
}

case $name in
  alerts) ## the alert rules (needs promtool)
    needs promtool
    promtool check config --syntax-only deploy/monitoring/prometheus.yaml
    promtool check rules --lint-fatal deploy/monitoring/alerts.yaml
    promtool test rules deploy/monitoring/alerts_test.yaml ;;
  compat) ## this tree keeps the data and the interfaces of every release (needs python3, npm, javac, curl); ARGS='-later 87600h'
    run jepsen/compat -timeout 20m . -chorale "$bin/chorale" "$@" ;;
  console) ## the console and the chat in a browser (needs chromium, node, npm); ARGS='-topics 20000 -screenshots DIR'
    needs chromium
    run node/web/console/browsertest -timeout 30m -v . -chorale "$bin/chorale" "$@" ;;
  deploy) ## the dashboard, faults in the Compose cluster, the Helm chart and traces (needs docker, prometheus, ip)
    tool helm
    "$0" alerts
    run deploy/container -timeout 20m . -prometheus -chaos
    run deploy/check -timeout 20m . "$@" ;;
  engines) ## pandas, Polars, pyarrow, DuckDB and DataFusion agree with our files (needs python3); ARGS='-k polars'
    needs python3
    dir=cmd/chorale/testdata/engines
    CHORALE_BINARY=$bin/chorale PYTHONPATH=client/python PYTHON_REQUIREMENTS=$dir/requirements.txt \
      client/python/tools.sh -B -m pytest -q -p no:cacheprovider $dir "$@" ;;
  interop) ## grpcurl and other clients on a secured cluster (needs openssl, curl, chromium)
    needs openssl curl chromium
    tool grpcurl
    run client/interop -timeout 10m -v -run 'TestTools$' . -tools "$@" ;;
  kafka) ## the import from a real Kafka broker (needs java, mvn); ARGS='-run TestRate -records 3000000' times it
    needs java mvn
    run jepsen/kafka -timeout 20m -v . -chorale "$bin/chorale" "$@" ;;
  members) ## 5,000 messages per second while nodes are added, removed and replaced; ARGS='-rounds 20'
    run jepsen/e2e -parallel 1 -v -run 'TestLife$|TestMembers$' . -rate 5000 -rounds 20 -calm 3s -gap 2s "$@" ;;
  mutations) ## the simulation finds all planted bugs
    run jepsen/mutations -v . "$@" ;;
  objects) ## 4 GiB move to a real S3 server, and are read from there; ARGS='-history 102400 -local 5120'; SUITE_BUCKET=URL uses yours
    [ -n "${SUITE_BUCKET-}" ] || tool versitygw
    run cmd/bench/objectstore -timeout 3h -v . -chorale "$bin/chorale" -versitygw "$bin/tools/versitygw" \
      -bucket "${SUITE_BUCKET-}" "$@" ;;
  packages) ## the packages under systemd (needs root, debootstrap, systemd-nspawn, ip, ssh-keygen)
    for version in 0.0.1 0.0.2; do
      make release VERSION=$version TARGETS="linux/$($GO env GOARCH)" ARTIFACTS='deb rpm' OUT=bin/packages/$version
    done
    run deploy/packaging -timeout 30m -v . -old "$bin/packages/0.0.1" -new "$bin/packages/0.0.2" "$@" ;;
  planted) ## chorale-chaos finds bugs that are planted in a real binary (Linux)
    run jepsen/mutations -timeout 30m -v -run 'TestChaos$' . -chaos "$@" ;;
  processes) ## 20 rounds of the tests that kill real processes; ARGS='-rounds 9 -run TestSteps'
    run jepsen/e2e -v . -rounds 20 "$@" ;;
  properties) ## 1,000 cases for each property test; ARGS='-rapid.checks 10000'
    packages=$(git grep -l '"pgregory.net/rapid"' '*_test.go' | sed 's|\(.*\)/.*|./\1|' | sort -u)
    run . $packages -rapid.checks 1000 "$@" ;;
  python) ## the Python client is forked, interrupted and cancelled while nodes fail (needs python3); ARGS='-soak 30m'
    run client/interop -v -run 'TestPythonSoak$' . -soak 30m "$@" ;;
  release) ## the files of a release, and go install after make set-module (skips what isn't installed)
    run deploy/release -timeout 20m -v ./... "$@" ;;
  retention) ## six sets of policies run for five scaled-down weeks on small disks, which then fill up (Linux)
    run jepsen/e2e -timeout 30m -parallel 6 -v -run 'TestRetention$' . -weeks "$@" ;;
  rolling) ## three nodes restart in turn under load, each at a new address (Linux); ARGS='-kill -serve 3s'
    run jepsen/e2e -timeout 30m -v -run 'TestRolling$' . -down 30s -rate 2000 "$@" ;;
  upgrade) ## a cluster is upgraded from each frozen version, or from OLD=COMMIT, to this tree under load
    old=$(mktemp -d)
    trap 'rm -rf "$old"' EXIT
    for commit in ${OLD:-1a6dbfc9 28b8b188}; do
      git cat-file -e "$commit^{commit}" || { echo "this clone lacks the commit $commit: run git fetch --unshallow"; exit 2; }
      source=$(mktemp -d "$old/XXXXXX")
      git archive "$commit" | tar -xC "$source"
      # A commit in OLD gets all its own libraries. So does one that doesn't compile with today's.
      { [ -z "${OLD-}" ] && build_old_quickly "$commit" "$source"; } || build_old "$commit" "$source"
      run jepsen/e2e -timeout 10m -v -run 'TestUpgrade$' . -old "$source/chorale" "$@"
    done ;;
  short) ## short versions of objects, kafka, planted, alerts, console, engines and interop; ARGS='console kafka' selects some
    export OPTIONAL=yes
    failed= background=
    for suite in ${*:-objects kafka planted alerts console engines interop}; do
      case $suite in
        kafka | planted) # these wait most of the time, so they run beside the others
          short "$suite" &
          background="$background $suite:$!" ;;
        *) short "$suite" || failed="$failed $suite" ;;
      esac
    done
    for job in $background; do wait "${job#*:}" || failed="$failed ${job%:*}"; done
    [ -z "$failed" ] || { echo "FAILED suites:$failed"; exit 1; } ;;
  tools) ## no test: installs grpcurl and the S3 server versitygw in bin/tools; ARGS=actionlint installs that
    for program in ${*:-grpcurl versitygw}; do tool "$program"; done ;;
  *)
    echo "Usage: make suite NAME=... [ARGS='...']"
    awk -F '[)] ## ' '/^  [a-z-]+[)] ## / { printf "%-13s %s\n", $1, $2 }' "$0"
    [ -z "$name" ] ;;
esac
