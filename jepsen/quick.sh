#!/bin/sh
# Runs the quick tests. Use it through make test, which passes the flags of go test.
#
# Go repeats a cached result until the code of the test changes, or a file that it reads. It can't see what other
# programs read, such as the chorale that a test builds, or the Python client. So tests that start those always run.
set -eu
GO=${GO:-go}

launchers="$($GO list -m)/(jepsen/procs|jepsen/sim/deterministic|internal/installed)"
tests=$($GO list -test -f '{{.ImportPath}} {{join .Deps " "}} ' ./... | grep '^[^ ]*\.test ')
packages() { sed 's/\.test .*//'; }
cacheable=$(echo "$tests" | grep -vE " $launchers " | packages)
launching=$(echo "$tests" | grep -E " $launchers " | packages)

# cmd/chorale is named first because it takes longest, and mostly waits. The others run meanwhile.
code=0
$GO test "$@" -short $cacheable || code=$?
$GO test "$@" -short -count=1 ./cmd/chorale $launching || code=$?
exit $code
