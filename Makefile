# Run `make` to list the targets. They need only Go and make, unless their description says otherwise.

GO        ?= go
VERSION   ?= $(shell git describe --tags --always --dirty 2>/dev/null)
LDFLAGS   := -s -w $(if $(VERSION),-X main.version=$(VERSION))
IMAGE     ?= chorale:dev
FUZZTIME  ?= 2m
HISTORIES ?= 10000
FROM      ?= 1
RUNS      ?= 10
# Only the command line sets these two. Some systems have a NAME in the environment.
NAME      :=
PARTS     :=

# All targets compile with the same flags, and so do the tests that build programs. They then share the build cache.
# Nothing links with debug information, so the compiler need not produce any.
export GO
export CGO_ENABLED := 0
export GOFLAGS := $(shell $(GO) env GOFLAGS) -trimpath -gcflags=all=-dwarf=false

.PHONY: help build demo chat image clean test test-all suite lint check-format vet format generate sim chaos table fuzz bench
.PHONY: freeze release reproducible set-license set-module

##@ Build and try

help: ## print this list
	@awk -F ':.*## ' '/^##@/ { printf "%s%s\n", gap, substr($$0, 5); gap = "\n" } \
	  /^[a-z-]+:.*## / { printf "  make %-13s %s\n", $$1, $$2 }' Makefile

build: ## build the static binary bin/chorale
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/chorale ./cmd/chorale

demo: build ## start three nodes, publish, kill the leader, let 1,000 clients recover, add and remove a node
	@$(GO) build -ldflags '-s -w' -o bin/demo ./cmd/demo && exec bin/demo

chat: build ## start the example chat, with three nodes (needs node, npm); PORT=3000 CLUSTER_PORT=7170
	@command -v node >/dev/null || { echo 'node is not installed: install Node.js 26 or later'; exit 1; }
	@command -v npm >/dev/null || { echo 'npm is not installed: it comes with Node.js 26 or later'; exit 1; }
	@exec node docs/examples/chat/demo.mjs bin/chorale $(or $(CLUSTER_PORT),7170)

image: build ## build the container image chorale:dev (needs docker)
	mkdir -p bin/image/data && cp bin/chorale bin/image/
	docker build -t $(IMAGE) -f deploy/Dockerfile bin/image

clean: ## remove build output and cached test results
	rm -rf bin coverage.out
	$(GO) clean -testcache

##@ Change the code

# Many tests wait for processes, elections and disks, so -p 3 keeps two cores busy.
# A much higher value would delay elections on such a machine. make lint runs go vet.
TEST_FLAGS := -vet=off -p 3 -timeout 20m
TEST       := $(GO) test -count=1 $(TEST_FLAGS)

# Package installed explains TEST_RUN. cmd/chorale comes first because it always runs, and mostly waits.
test: ## run the quick tests, with three simulated histories and a failover of real processes; ARGS=-count=1 uses no cache
	@TEST_RUN="$$(date) $$$$" $(GO) test $(TEST_FLAGS) $(ARGS) -short ./cmd/chorale ./...
	@printf '%s\n' '' \
	  'The quick tests have passed, with three simulated histories and a failover of real processes.' \
	  'A package also prints "ok" if it has skipped all its tests. These are left to make test-all:' \
	  '  - the race detector, and the full size of large tests' \
	  '  - 100 simulated histories, and the planted bugs (jepsen/sim, jepsen/mutations)' \
	  '  - all other faults of real processes (jepsen/e2e)' \
	  '  - most scripts of the command line, and the guides that they follow (cmd/chorale/testdata)' \
	  '  - the clients for TypeScript and Java, Python with a cluster, and the suite for all clients (client/interop, client/suite)' \
	  '  - the console in a browser, a real S3 server and the alert rules' \
	  'Only make suite runs the rest, such as compat, deploy and release.'

test-all: build ## run all tests, the race detector, and short suites; PARTS='suites e2e race sim' selects some
	@jepsen/all.sh $(PARTS)

suite: $(if $(NAME),build) ## list the suites that need other programs or much time; NAME=alerts runs one
	@jepsen/suite.sh $(NAME) $(ARGS)

# $(call with,PROGRAM,ARGUMENTS) runs a program. If it is missing, that is only an error if REQUIRE_PROGRAMS is set.
define with
@if command -v $(1) >/dev/null; then echo $(1); $(1) $(2); \
  else echo 'SKIPPED $(1), because it is not installed'; [ -z "$$REQUIRE_PROGRAMS" ]; fi
endef
PYTHON     := $$(git ls-files '*.py')
# All rules of ruff apply to the Python files that came after release 0.1.0. mypy checks those, except for the tests.
NEW_PYTHON := $$(git ls-files '*.py' | grep -vxFf .ci/older-python)
NEW_SOURCE := $$(git ls-files '*.py' ':!*/tests/*' ':!*/testdata/*' | grep -vxFf .ci/older-python)
python      = --version && client/python/tools.sh -m $(1)
JAVASCRIPT := $$(git ls-files '*.js' '*.mjs')
# The arguments of npm and mvn. If the program is installed, a script then runs the formatter.
typescript = --version && .ci/typescript/check $(1)
java       = --version && client/java/format.sh $(1) $$(git ls-files '*.java')
NEW_JAVA   := $$(git ls-files '*.java' | grep -vxFf .ci/older-java)

lint: check-format vet ## run check-format and vet

check-format: ## check the format of Go, Python, JavaScript, TypeScript and Java in seconds (skips what isn't installed)
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); \
	  if [ -n "$$unformatted" ]; then echo 'run make format, because gofmt would change:'; echo "$$unformatted"; exit 1; fi
	$(call with,python3,$(call python,ruff format --no-cache --quiet --diff $(PYTHON)))
	$(call with,python3,$(call python,ruff check --no-cache --select F $(PYTHON)))
	$(call with,python3,$(call python,ruff check --no-cache $(NEW_PYTHON)))
	$(call with,python3,$(call python,mypy --strict --follow-imports silent --cache-dir bin/mypy $(NEW_SOURCE)))
	$(call with,clang-format-14,--dry-run --Werror $(JAVASCRIPT))
	$(call with,npm,$(call typescript,--check))
	$(call with,mvn,$(call java,--check) && client/java/lint.sh $(NEW_JAVA))
	$(TEST) ./internal/tidy

# Unlike go tool, go run compiles with GOFLAGS, and so shares the build cache.
# govulncheck analyses all code before it notices that it is offline, so a tiny package goes first.
GOVULNCHECK := $(GO) run golang.org/x/vuln/cmd/govulncheck

vet: ## run go vet, staticcheck, govulncheck, and actionlint if it is installed
	$(call with,actionlint)
	$(GO) vet ./...
	GOOS=darwin $(GO) list -deps -test ./... >/dev/null # only files for Linux may import packages for Linux
	$(GO) run honnef.co/go/tools/cmd/staticcheck ./...
	.ci/vet-modules
	@if $(GOVULNCHECK) -scan package ./internal/wait 2>&1 | grep -q 'fetching vulnerabilities'; \
	  then echo 'govulncheck: its database cannot be reached from here; not checked'; \
	  else echo govulncheck; $(GOVULNCHECK) ./...; fi

format: ## format Go, Python, JavaScript, TypeScript and Java (names each formatter that isn't installed)
	gofmt -w $$(git ls-files '*.go')
	$(call with,python3,$(call python,ruff format --no-cache --quiet $(PYTHON)))
	$(call with,npm,$(call typescript,--write))
	$(call with,mvn,$(call java,--write))
	$(call with,clang-format-14,-i $(JAVASCRIPT))

# Read the diff of the golden bytes before you commit it: they are the formats of the log, snapshots and registers.
generate: ## rewrite the generated files; NAME=proto (needs protoc) or golden rewrites only those
	@case '$(NAME)' in '' | proto | golden) ;; *) echo 'NAME must be proto or golden'; exit 2 ;; esac
ifeq ($(filter-out proto,$(NAME)),)
	@command -v protoc >/dev/null || { echo 'protoc is not installed (packages protobuf-compiler, libprotobuf-dev)'; exit 1; }
	$(GO) build -o bin/ google.golang.org/protobuf/cmd/protoc-gen-go google.golang.org/grpc/cmd/protoc-gen-go-grpc
	PATH="$(CURDIR)/bin:$$PATH" protoc -I api --go_out=. --go_opt=module=chorale \
	  --go-grpc_out=. --go-grpc_opt=module=chorale api/chorale/v1/*.proto
	$(TEST) -run TestSchemas ./node/web -rewrite
endif
ifeq ($(filter-out golden,$(NAME)),)
	$(TEST) -run 'TestGolden|TestTranscripts' ./raftfsm -rewrite
	$(TEST) -run TestGoldenRegisters $(subst /testdata/registers,,$(wildcard ./node/*/testdata/registers)) -rewrite-registers
endif

##@ Look for bugs, and measure

sim: ## simulate HISTORIES=10000 clusters, from seed FROM=1; prints how to repeat each finding
	$(GO) test -count=1 -timeout 0 -v -run 'TestSim$$' ./jepsen/sim -histories $(HISTORIES) -from $(FROM) $(ARGS)

BUILD_CHAOS := $(GO) build -ldflags '-s -w' -o bin/chorale-chaos ./cmd/chorale-chaos

chaos: build ## build bin/chorale-chaos, and inject random faults for two minutes (Linux); ARGS='--faults power'
	$(BUILD_CHAOS)
	bin/chorale-chaos run --out bin/chaos-runs $(ARGS)

# The upgrade goes to a build of this tree that claims a higher feature level. Its compressor writes other bytes.
table: build ## run each variant of each fault RUNS=10 times, and print the verdicts (Linux); ARGS='flip kill'
	$(BUILD_CHAOS)
	cp go.mod bin/next.mod && cp go.sum bin/next.sum
	$(GO) mod edit -replace github.com/klauspost/compress=github.com/klauspost/compress@v1.20.0 bin/next.mod
	$(GO) build -mod=mod -modfile bin/next.mod -o bin/chorale-next \
	  -ldflags '-s -w -X main.version=next -X chorale/raftfsm.featureLevel=255' ./cmd/chorale
	bin/chorale-chaos table --out bin/chaos-runs --other bin/chorale-next --runs $(RUNS) $(ARGS)

# By default, Go spends up to a minute minimizing each new input, hence -fuzzminimizetime.
fuzz: ## run every fuzz target for FUZZTIME=2m
	@for dir in $$(grep -rl --include='*_test.go' '^func Fuzz' . | xargs -n1 dirname | sort -u); do \
	  for target in $$(grep -hoE '^func Fuzz[A-Za-z0-9_]+' $$dir/*_test.go | cut -c6-); do \
	    echo "$$dir $$target"; \
	    $(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 1s $$dir || exit 1; \
	  done; \
	done

bench: $(if $(NAME),build) ## list the benchmarks; NAME=compare ARGS='-scenarios live' runs one
	@cmd/bench/bench.sh $(NAME) $(ARGS)

##@ Release (see RELEASING.md)

freeze: build ## after a change of format, keep the data of this tree as that of VERSION=1.2.3 (needs python3, curl)
	jepsen/suite.sh compat -run TestFreeze -freeze '$(VERSION)'
	jepsen/suite.sh compat -skip TestFrozenDataIsKept

# deploy/release is a separate module, so that Chorale doesn't depend on packaging libraries.
OUT ?= bin/release
GIVEN_VERSION := $(if $(filter file,$(origin VERSION)),,$(VERSION))

release: ## build archives, packages, images and clients in bin/release (needs npm, mvn); VERSION=0.1.0 TARGETS=linux/amd64
	@$(GO) run -C deploy/release . -root ../.. -out '$(abspath $(OUT))' -version '$(GIVEN_VERSION)' \
	  -targets '$(TARGETS)' -artifacts '$(ARTIFACTS)' $(if $(FINAL),-final)

reproducible: ## make release in two clean clones, and compare the files; COLD=1 gives each an empty build cache
	@deploy/release/reproducible.sh

set-license: ## give the project a licence: FILE=path/to/text SPDX=identifier
	@$(GO) run -C deploy/release ./setlicense -root ../.. -file '$(FILE)' -spdx '$(SPDX)'

set-module: ## give the Go module its public path: MODULE=example.com/team/chorale
	@$(GO) run -C deploy/release ./setmodule -root ../.. -module '$(MODULE)'
