# Everpage. `make help` lists the targets.
SHELL := /bin/bash
GO ?= go
BIN := bin/everpage
# The newest release in the table of CHANGELOG.md#formats. Lint compares the protos with it, and CI opens its data.
RELEASE := 0.8

# Building, the demo, lint and the tests use the same flags, so they share Go's build cache. The flags leave out the
# profile, debug information, and inlining in large modules whose speed hardly counts. Packages and benchmarks use the
# profile, for which all dependencies are compiled once more.
COMPILE_FAST := -pgo=off -gcflags=all=-dwarf=false $(patsubst %,'-gcflags=github.com/%/...=-l -dwarf=false',aws getsentry gogo hashicorp jackc miekg prometheus spf13)
# Nothing here is compressed with zstd by Pebble, so its C library for that is not compiled.
export GOFLAGS += -tags=pebblegozstd
OPTIMIZING_GO := GOFLAGS="$(GOFLAGS)" $(GO)
GOFLAGS += $(COMPILE_FAST)
LONG := long,pebblegozstd
RUN_LONG = $(GO) run ./deploy/test/long
# The compiler spends less time on its own garbage collection.
GO_BUILD = GOGC=400 $(GO) build
PUBLISH_BENCH := -out deploy/test/bench -page deploy/test/bench/results.md
PUBLISH_CHAOS := -results deploy/test/chaos/results.json -page deploy/test/chaos/results.md

# The limit for the tests of one package.
TEST_TIMEOUT := 45m

# Go's cache of results does not know of the binary that tests build, so it is off unless a package needs none.
# deploy/test/e2e takes longest, so it comes first.
GO_TEST = $(GO) test -vet=off -ldflags=-s -timeout $(TEST_TIMEOUT)
FAST_ONLY := -skip '_Slow$$|^TestSeeds$$'
run_tests = $(call logged,$(GO_TEST) -count=1 $(or $(PKG),./deploy/test/e2e) $(1))
run_with_cache = $(call logged,{ $(GO_TEST) $$(deploy/test/packages.sh libraries) $(FAST_ONLY); failed=$$?; \
	$(GO_TEST) -count=1 ./deploy/test/e2e $$(deploy/test/packages.sh programs) $(FAST_ONLY) && [ $$failed = 0 ]; })

# logged logs to out/TARGET.log, and repeats the failures at the end.
logged = mkdir -p out; set -o pipefail; $(1) 2>&1 | tee out/$@.log || \
	{ printf '\nFailed, with the whole output in out/$@.log:\n'; grep -E '^ *(--- FAIL|panic:|[a-z0-9_]+_test\.go:[0-9]+:)|^FAIL\s+everpage' out/$@.log | cut -c1-300; exit 1; }

ifeq ($(origin prefix),command line)
export PREFIX := $(prefix)
endif

# Only the command line sets these, not the environment.
PKG :=
RUN :=
ARGS :=
SCRIPT :=
PARTS :=

# Random tests have fixed seeds, except in these targets.
long sim release-check: export EVERPAGE_TEST_SEED ?= new
release-check: export EVERPAGE_TEST_UNCACHED = 1

.DEFAULT_GOAL := build

.PHONY: help
help:
	@sed -nE 's/^##@ (.*)/\n\1/p; s/^([a-z0-9-]+):.*## /  \1\t/p' $(MAKEFILE_LIST) | expand -t 19

##@ Every day

.PHONY: build
build: ## build bin/everpage
	$(GO_BUILD) -o $(BIN) ./cmd/everpage

# After "make build" this is up to date, so "sudo make install" does not run Go.
$(BIN): go.mod go.sum $(shell find backup chunk cluster cmd pageapi redo wal -mindepth 1 -name testdata -prune -o ! -name '*_test.go' ! -name '.*' -print)
	@command -v $(firstword $(GO)) >/dev/null || { echo '$@ is missing or out of date, and Go is not in PATH: run "make build" as your own user first' >&2; exit 1; }
	$(GO_BUILD) -o $@ ./cmd/everpage
	@touch $@

.PHONY: install
install: $(BIN) ## install the program, manual, completions and systemd units below PREFIX (default /usr/local); DESTDIR stages them
	@BINARY=$(BIN) deploy/package/install.sh install

.PHONY: demo
demo: $(BIN) ## the main job in about a minute: a database on three nodes outlasts a node and its machine, and an accident is undone
	@$(GO) run ./deploy/demo --binary $(BIN)

# Each package's tests are a binary of their own. It is linked sooner without debug information.
.PHONY: quick
quick: ## the tests that need neither servers, network nor root: after each change, within a minute
	$(GO) test -short -ldflags=-s ./...

# The packages of a whole run share one build of everpage. TestSeeds belongs to make sim.
.PHONY: test
test: export EVERPAGE_TEST_BINARY = $(if $(PKG),,$(abspath $(BIN)))
test: $(if $(PKG),,requirements build) servers ## every package, every command against a real server, and redo on all majors. PKG=./DIR and RUN=PATTERN select
	@$(if $(PKG)$(RUN)$(EVERPAGE_TEST_UNCACHED),$(call run_tests,$(or $(PKG),./...) $(if $(RUN),-run '$(RUN)',$(FAST_ONLY))),$(run_with_cache))

.PHONY: test-slow
test-slow: TEST_TIMEOUT := 6h
test-slow: requirements servers ## the tests that make test leaves out, whose names end in _Slow
	@$(call run_tests,$$(grep -rl --include='*_test.go' '^func Test.*_Slow\b' . | xargs dirname | sort -u) -run '_Slow$$')

.PHONY: lint
lint: ## formatting, vet, static analysis, generated code, alert rules, layering, readability, the protos' field numbers
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); [ -z "$$unformatted" ] || { echo "gofmt would change:"; echo "$$unformatted"; exit 1; }
	$(GO) vet -tags $(LONG) ./...
	$(GO) tool staticcheck -tags $(LONG) ./...
	deploy/test/lint/tools.sh
	pageapi/pagepb/generate.sh --check
	deploy/test/prometheus/check.sh
	$(GO) test ./deploy/test/lint
	$(GO) test -tags long -count=1 ./deploy/test/package
	release=$$(deploy/test/package/before.sh --source 0.4) && $(GO) run ./deploy/test/readability "$$release" .
	release=$$(deploy/test/package/before.sh --source $(RELEASE)) && $(GO) run ./deploy/test/protocheck "$$release" .

.PHONY: docs
docs: ## regenerate docs/reference/commands.md from the help texts
	$(GO) test -count=1 ./cmd/everpage -run '^TestCommandsPageIsCurrent$$' -update

.PHONY: long
long: $(if $(SUITE),servers) ## run the long tests of SUITE=NAME, with the flags ARGS; without SUITE, list them
	@$(RUN_LONG) -suite '$(SUITE)' -- $(ARGS)

.PHONY: cluster
cluster: build ## three nodes, a database of twice its disk, a spare and pgbench on loopback; see deploy/local-cluster.sh help
	@deploy/postgres/fetch.sh 15 >/dev/null
	@deploy/local-cluster.sh start --disk 256MB

##@ More tests

.PHONY: release-check
release-check: requirements servers ## all tests, the long ones in a reduced size, with new seeds; as root, many hours; it resumes, and PARTS=NAME,... or PARTS=all repeats parts
	@$(RUN_LONG) -check-after $(RELEASE) -parts '$(PARTS)'

.PHONY: sim
sim: MINUTES = 5
sim: servers ## simulate clusters under random faults for MINUTES; EVERPAGE_TEST_SEED=N is the first seed, and SCRIPT=FILE plays a script instead
	$(GO) test -vet=off -count=1 -timeout 0 -v ./deploy/test/sim \
		$(if $(SCRIPT),-run '^TestScripts$$' -scripts '$(abspath $(SCRIPT))',-run '^TestSeeds$$' -for $(MINUTES)m) $(ARGS)

.PHONY: node-coverage
node-coverage: servers ## the share of cmd/node's statements that tests cover without a running PostgreSQL; fails below 60 %
	@GO='$(GO)' deploy/test/sim/coverage.sh

.PHONY: race-node
race-node: servers ## every command, a failover, a cluster and branches, with everpage built for the race detector
	@$(call run_tests,-run '^Test(EveryCommand|Failover|ThreeNodesShareTheWork|BranchHasOneWriter_Slow)$$' -race-node)

.PHONY: fuzz
fuzz: FUZZTIME = 30s
fuzz: ## run every fuzz target for FUZZTIME; make test runs their seeds only
	@git grep -oE '^func Fuzz\w+' -- '*_test.go' | sed -E 's|/[^/]*:func | |' | while read -r package target; do \
		$(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) ./$$package </dev/null || exit 1; done

.PHONY: chaos
chaos: build servers ## inject faults into clusters under load: deploy/test/chaos/results.md; as root, about an hour
	@deploy/test/chaos/tools.sh
	$(RUN_LONG) -suite source-faults
	$(GO) run ./deploy/test/chaos -binary $(abspath $(BIN)) $(PUBLISH_CHAOS)

.PHONY: soak
soak: build servers ## twenty minutes of load with two minutes of history: bytes reach a plateau, reads inside are right, outside refused
	$(GO) run ./deploy/test/soak -binary $(abspath $(BIN))

.PHONY: newest
newest: ## the newest minor release of each major that can be had today, held against redo: about three minutes each
	$(GO) run ./deploy/test/coverage newest

.PHONY: redo-coverage
redo-coverage: servers ## compare redo with real servers, by record type: deploy/test/coverage/results.md; resumable
	$(GO) run ./deploy/test/coverage

.PHONY: install-test
install-test: ## install from a fresh clone, delete the clone, and run the demo with the installed program
	@deploy/test/package/install-test.sh

.PHONY: container-test
container-test: ## build the images, and run the Compose file under Podman and the manifest on Kubernetes; as root, about 15 minutes
	@deploy/test/package/container.sh

.PHONY: patroni
patroni: ## let Patroni mount replicas, and follow it through a switchover, a reboot and a failover; as root, some minutes
	@deploy/test/package/patroni.sh
	@deploy/test/package/patroni-small.sh

.PHONY: reboot-test
reboot-test: ## replace a lost primary with a mount under systemd, reboot, and kill the mount; as root, some minutes
	@deploy/test/package/lost-primary.sh

.PHONY: requirements
requirements:
	@deploy/test/requirements.sh $(firstword $(GO))

.PHONY: servers
servers: ## fetch the PostgreSQL and S3 servers and the backup tools that tests run against
	@for release in 14 15 16 17 17.10 18 18.4 19; do deploy/postgres/fetch.sh $$release >/dev/null || exit 1; done
	@deploy/test/s3test/fetch.sh "$$(deploy/postgres/fetch.sh --cache-dir)" >/dev/null
	@deploy/test/e2e/backuptools.sh

.PHONY: clean-cache
clean-cache: ## delete the servers, tools, earlier releases and recorded WAL that tests have cached
	cache=$$(deploy/postgres/fetch.sh --cache-dir) && rm -rf "$$cache"/{conda,corpus,everpage,initdb,minio,npm,orm,otherlibc,postgres,prometheus,releases,versitygw}

##@ Benchmarks

.PHONY: bench
bench: optimized servers ## measure everything into deploy/test/bench/results.md, about four hours; PART=cost (or wide, ingest, clones, ...) only prints that part and compares it
	$(OPTIMIZING_GO) run ./deploy/test/bench -against deploy/test/bench $(if $(PART),-only $(PART) -runs 2,$(PUBLISH_BENCH))

.PHONY: bench-growth
bench-growth: optimized servers ## measure a load with ten times the history and the database into deploy/test/bench/results.md; about 20 minutes and 25 GB of disk
	$(OPTIMIZING_GO) run ./deploy/test/bench -only growth $(PUBLISH_BENCH)

.PHONY: bench-scale
bench-scale: optimized servers ## measure commands at 2 GB and at 20 GB into deploy/test/bench/results.md; about 25 minutes and 40 GB of disk
	$(OPTIMIZING_GO) run ./deploy/test/bench -only scale $(PUBLISH_BENCH)

.PHONY: bench-files
bench-files: optimized servers ## measure a node with the 135,000 files of a 2 TB database into deploy/test/bench/results.md; about 5 minutes and 6 GB of disk
	$(OPTIMIZING_GO) run ./deploy/test/bench -only files $(PUBLISH_BENCH)

.PHONY: bench-outgrow
bench-outgrow: optimized servers ## grow a database to 100 GB on a disk of 1 GB, and fail it over, into deploy/test/bench/results.md
	$(OPTIMIZING_GO) run ./deploy/test/bench -only outgrow $(PUBLISH_BENCH)

.PHONY: bench-large
bench-large: SCALE = 1000
bench-large: optimized servers ## measure clones of a 15 GB database into deploy/test/bench/results.md; about 20 minutes, 50 GB of disk and 20 GB of memory
	$(OPTIMIZING_GO) run ./deploy/test/bench -only large -clone-scale $(SCALE) $(PUBLISH_BENCH)

.PHONY: reports
reports: ## regenerate results.md of bench, chaos and coverage in deploy/test from their results.json
	$(GO) run ./deploy/test/bench -page-only $(PUBLISH_BENCH)
	$(GO) run ./deploy/test/chaos -page-only $(PUBLISH_CHAOS)
	$(GO) run ./deploy/test/coverage -page-only

##@ Releases

.PHONY: optimized
optimized: ## build bin/everpage with the profile cmd/everpage/default.pgo, as in the packages; some minutes more
	$(OPTIMIZING_GO) build -o $(BIN) ./cmd/everpage

.PHONY: package
package: export PLATFORMS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64
package: ## dist/: tarballs, Debian packages and checksums for PLATFORMS (default all four); VERSION=0.9.0 names a release
	@deploy/package/build.sh $(VERSION)

.PHONY: uninstall
uninstall: ## remove what make install put below PREFIX; history and settings are kept
	@deploy/package/install.sh uninstall
