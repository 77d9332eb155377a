#!/usr/bin/env bash
# Runs all tests, and the short versions of the suites. Use it through make test-all, which builds bin/chorale.
# Arguments select parts. It continues after a failure, and prints the time of each step.
set -u
GO=${GO:-go}

all_parts='suites e2e race sim'
parts=${*:-$all_parts}
for name in $parts; do
  [[ " $all_parts " = *" $name "* ]] || { echo "unknown part \"$name\": use some of $all_parts"; exit 2; }
done
wanted() { [[ " $parts " = *" $1 "* ]]; }

if wanted race && ! command -v "$($GO env CC | cut -d ' ' -f 1)" >/dev/null; then
  echo 'the race detector needs a C compiler'
  exit 1
fi

# The race detector makes code several times slower. A package runs all its tests with it, unless it is listed here.
#
# These packages have no goroutines and no locks, so they run without it.
sequential='./internal/tidy ./internal/message ./internal/retention ./internal/verify ./jepsen/check
  ./segments/format ./segments/manifest ./cmd/internal/messagefile'
# These have property tests or large inputs. They run with the detector and -short, and at full size without it.
# So -short must not skip a test of concurrency in them.
large='./segments ./compactor ./node/recovery ./raftfsm ./tip ./internal/topic ./node/consensus/raftlog/wal ./node/delivery/where
  ./node/replica/leader/expiry ./node/recovery/subscription'
# These build binaries of their own, which never have the detector. With -short, two histories run with it.
simulated='./jepsen/sim ./jepsen/mutations'
# The nodes of this package never have it either. A few of its tests cover the clients and chorale-chaos with it.
e2e=./jepsen/e2e
e2e_with_race='^Test(Scenarios|Application|Attach)$'

# These tests count costs at a large size, try every case of a kind, or cover days of virtual time. Each would take up
# to minutes with the detector, so they run only without it.
costly=(
  CrowdOfSlowReaders RewriteOfColdFiles SteadyReadersTakeLongTurns WarmIndexes WarmIndexesLeaveRoom RequestsOfEverything
  LargeReaderIsNotDirect DirectReadNeedsNoMoreDiskReads ExplainAgainstReading EveryFlippedBit EveryLength
  CrashAtEveryStep CrashAtEveryStepOfAPlan
  SteadyStreamKeepsItsShape SubtreesBoundTheDisk WeeksWithRetention LittleSpaceBesideTheHistory QuietTopic LongHistories
  FaultySlotDelaysTheOthersLittle GroupDecodesThreeTimesWhatItDelivers
  RepeatsAreLimitedLikeErasures RestoreFindsDamage CheckpointOutlivesItsMessage
  Memory Plan ReadersExamineOnlyWhatTheyDeliver
  Tally LeftoversHaveAWayOut ReliefComesTrue EstimateOfUnevenBytes
  LogIsNotKeptForever ColdRewritesKeepDiskSpace Preview RuleByAge RuleFreesSpace
  CrowdSpreads RecoveryUsesAllNodes ManyUsers MirrorOfAHugeGroup
)
costly_tests="Test($(IFS='|' && echo "${costly[*]}"))"

# This package starts dozens of processes in four languages. Beside other tests, those would starve.
crowded='./client/suite'

# The detector changes the size of allocations, so the tests that measure the heap are built only without it.
heap_files=$(grep -rl --include='*_test.go' '^//go:build .*!race' . | xargs grep -l '^func Test')
heap_tests=$(grep -ho '^func Test[A-Za-z0-9_]*' $heap_files | cut -c6- | paste -sd '|' -)
heap=$(xargs -n1 dirname <<<"$heap_files" | sort -u)

listed=$($GO list $sequential $large $simulated $e2e $crowded) || exit 1
all=$($GO list ./...) || exit 1
others=$(grep -vxF "$listed" <<<"$all")
with_costly=$(grep -rlE --include='*_test.go' "^func $costly_tests\(" . | sed 's|^\.\(.*\)/.*|'"$($GO list -m)"'\1|' | sort -u)
others_with_costly=$(grep -xF "$with_costly" <<<"$others")

# -race also checks each use of an unsafe pointer. Compression and protobuf have one in each inner loop, so only
# Chorale's own code keeps that check.
race_flags=(-race '-gcflags=all=-dwarf=false -d=checkptr=0' '-gcflags=./...=-dwarf=false')
# By default, the detector makes each process sleep for a second before it exits, and it maps new shadow memory for
# each large allocation, which causes many page faults.
export GORACE="atexit_sleep_ms=10 clear_shadow_mmap_threshold=67108864 ${GORACE-}"

# The Makefile explains these flags.
plain() { $GO test -vet=off -count=1 -p 3 -timeout 20m "$@"; }
# The detector needs cgo. A test that inherited this setting would compile gRPC once more when it builds a program.
race() { CGO_ENABLED=1 plain "${race_flags[@]}" -exec 'env CGO_ENABLED=0' "$@"; }

# step NAME COMMAND... runs a command, and says how long it took.
failed=
step() {
  local name=$1 began=$SECONDS
  shift
  if "$@"; then
    echo "== $name: passed in $((SECONDS - began)) s"
  else
    echo "== $name: FAILED after $((SECONDS - began)) s"
    failed="$failed, $name"
    return 1
  fi
}

# The demo's elections would suffer from other work, so it runs first.
if wanted suites; then step demo make --no-print-directory demo; fi

# Tests with real nodes wait most of the time. Meanwhile, work that no clock can disturb runs at a low priority: the
# compiler, the simulation, whose time is virtual, and the sequential packages.
if wanted race; then
  CGO_ENABLED=1 GOGC=400 step 'compiling for the race detector' nice -n 10 \
    $GO list "${race_flags[@]}" -export -test -f '{{""}}' $others $large $e2e $crowded ./jepsen/sim &
  compiling=$!
fi
if wanted sim; then
  step 'simulation and mutations' nice -n 15 $GO test -vet=off -count=1 -timeout 2h -v $simulated &
  simulation=$!
fi
if wanted e2e; then
  step 'sequential packages' nice -n 15 $GO test -vet=off -count=1 -timeout 2h $sequential &
  sequential_tests=$!
fi

if wanted suites; then step 'short suites' jepsen/suite.sh short; fi

if wanted e2e; then
  step 'full size, without the race detector' plain -skip "$e2e_with_race" $e2e $large
  step 'costly tests, without the race detector' plain -run "^$costly_tests\$" $others_with_costly
  step 'heap measurements' plain -p 1 -run "^($heap_tests)\$" $heap
fi

if wanted race; then
  wait $compiling
  step 'race detector, all clients' race $crowded
  step 'race detector, e2e' race -run "$e2e_with_race" $e2e
  step 'race detector, all other packages' race -skip "^$costly_tests\$" $others
  step 'race detector, -short' race -short -skip "^$costly_tests\$" ./jepsen/sim $large
fi

if wanted e2e; then step 'waiting for the sequential packages' wait $sequential_tests; fi
if wanted sim; then step 'waiting for the simulation' wait $simulation; fi

[ -z "$failed" ] || { echo "FAILED: ${failed#, }"; exit 1; }
