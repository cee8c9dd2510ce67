# Everpage. `make help` lists the targets.
SHELL := /bin/bash
GO ?= go
BIN := bin/everpage
# The newest release in the table of docs/upgrading.md. Programs that were written for it must keep working.
RELEASE := 0.4

# Only what is built to be run is optimised by the profile: all its dependencies are compiled for it once more. All else is compiled quickly: without debug
# information, and without inlining in large modules whose speed hardly counts.
COMPILE_FAST := -pgo=off -gcflags=all=-dwarf=false $(patsubst %,'-gcflags=github.com/%/...=-l -dwarf=false',aws getsentry gogo grafana hashicorp jackc miekg prometheus spf13)
demo lint docs quick test test-slow race race-node ci-long: export GOFLAGS += $(COMPILE_FAST)
# Nothing here is compressed with zstd by Pebble, so its C library for that is not compiled.
export GOFLAGS += -tags=pebblegozstd
LONG := long,pebblegozstd
LONG_TEST = $(GO) test -tags $(LONG) -count=1 -v ./deploy/test/e2e

.DEFAULT_GOAL := build

.PHONY: help
help: ## list the targets
	@grep -hE '^[a-z0-9-]+:.*##' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 16

.PHONY: build
build: ## build bin/everpage, optimised by cmd/everpage/default.pgo
	$(GO) build -o $(BIN) ./cmd/everpage

# After "make build" this is up to date, so "sudo make install" does not run Go.
$(BIN): go.mod go.sum $(shell find backup chunk cluster cmd pageapi redo wal -mindepth 1 -name testdata -prune -o ! -name '*_test.go' ! -name '.*' -print)
	@command -v $(firstword $(GO)) >/dev/null || { echo '$@ is missing or out of date, and Go is not in PATH: run "make build" as your own user first' >&2; exit 1; }
	$(GO) build -o $@ ./cmd/everpage
	@touch $@

ifeq ($(origin prefix),command line)
export PREFIX := $(prefix)
endif

.PHONY: install
install: $(BIN) ## install the program, manual, completions and systemd units below PREFIX (default /usr/local); DESTDIR stages them
	@BINARY=$(BIN) deploy/package/install.sh install

.PHONY: uninstall
uninstall: ## remove what make install put below PREFIX; history and settings are kept
	@deploy/package/install.sh uninstall

.PHONY: install-test
install-test: ## install from a fresh clone, delete the clone, and run the demo with the installed program
	@deploy/test/package/install-test.sh

.PHONY: package
package: export PLATFORMS ?= linux/amd64 linux/arm64 darwin/amd64 darwin/arm64
package: ## dist/: tarballs, Debian packages and checksums for PLATFORMS (default all four); VERSION=0.5.0 names a release
	@deploy/package/build.sh $(VERSION)

.PHONY: arm64-test
arm64-test: ## run an arm64 node under QEMU, and compare its pages with the primary's and a native node's; some minutes
	@deploy/test/package/arm64-test.sh

.PHONY: package-test
package-test: ## install, use, upgrade, remove and purge the package on a clean Debian under its own systemd; as root, some minutes
	@deploy/test/package/test.sh

.PHONY: container-test
container-test: ## build the image, run it, and run a cluster on a Kubernetes of three nodes; as root, some minutes
	@deploy/test/package/container.sh

.PHONY: patroni
patroni: ## follow two servers under Patroni through a switchover and a failover; as root, some minutes
	@deploy/test/package/patroni.sh

.PHONY: demo
demo: ## the main job in under a minute: an UPDATE without WHERE, good work after it, then changes and undo
	@deploy/postgres/fetch.sh 15 >/dev/null & GOGC=off GOMEMLIMIT=1GiB $(GO) build -ldflags=-s -o bin/demo/ ./cmd/everpage ./deploy/demo; built=$$?; wait; exit $$built
	@bin/demo/demo --binary bin/demo/everpage

.PHONY: cluster
cluster: build ## three nodes, a primary and pgbench on loopback; deploy/local-cluster.sh status and stop
	@deploy/local-cluster.sh start

.PHONY: servers
servers: ## fetch the PostgreSQL and S3 servers and the backup tools that tests run against
	@for release in 14 15 16 17 17.10 18 18.4 19; do deploy/postgres/fetch.sh $$release >/dev/null || exit 1; done
	@deploy/test/s3test/fetch.sh "$$(deploy/postgres/fetch.sh --cache-dir)" >/dev/null
	@deploy/test/e2e/backuptools.sh

# Each package's tests are a binary of their own. It is linked sooner without debug information.
.PHONY: quick
quick: ## the tests that need neither servers, network nor root: after each change, within a minute. EVERPAGE_SEED=N repeats what was random
	$(GO) test -short -ldflags=-s ./...

# run_tests logs to out/TARGET.log, and repeats the failures at the end. Go's cache of results is off, because it does not
# know of the binary that tests build. deploy/test/e2e takes longest, so it comes first.
run_tests = mkdir -p out; set -o pipefail; $(GO) test -vet=off -ldflags=-s -count=1 -timeout 45m ./deploy/test/e2e $(1) 2>&1 | tee out/$@.log || \
	{ printf '\nFailed, with the whole output in out/$@.log:\n'; grep -E '^ *(--- FAIL|panic:|[a-z0-9_]+_test\.go:[0-9]+:)|^FAIL\s+everpage' out/$@.log | cut -c1-300; exit 1; }

.PHONY: test
test: servers ## every package, every command against a real server, and redo on all majors; under 10 minutes on 2 cores
	@$(call run_tests,./... -skip '_Slow$$')

.PHONY: test-slow
test-slow: servers ## the tests that make test leaves out, whose names end in _Slow; about 25 minutes
	@$(call run_tests,$$(grep -rl --include='*_test.go' '^func Test.*_Slow\b' . | xargs dirname | sort -u) -run '_Slow$$')

.PHONY: test-all
test-all: test test-slow ## make test and make test-slow

.PHONY: clean-cache
clean-cache: ## delete the servers, tools, earlier releases and recorded WAL that tests have cached
	cache=$$(deploy/postgres/fetch.sh --cache-dir) && rm -rf "$$cache"/{conda,corpus,everpage,initdb,npm,orm,postgres,prometheus,releases,versitygw}

.PHONY: race
race: servers ## the tests of packages with goroutines, under the race detector
	$(GO) test -race -timeout 40m ./backup/... ./chunk/... ./cluster/... ./pageapi/... ./wal/... ./cmd/...

.PHONY: race-node
race-node: servers ## every command, a failover, a cluster and branches, with everpage built for the race detector
	@$(call run_tests,-run '^Test(EveryCommand|Failover|ThreeNodesShareTheWork|BranchHasOneWriter_Slow)$$' -race-node)

.PHONY: lint
lint: ## formatting, vet, static analysis, generated code, alert rules, layering, compatibility with the release
	@unformatted=$$(gofmt -l $$(git ls-files '*.go')); [ -z "$$unformatted" ] || { echo "gofmt would change:"; echo "$$unformatted"; exit 1; }
	$(GO) vet -tags $(LONG) ./...
	$(GO) tool staticcheck -tags $(LONG) ./...
	deploy/test/lint/tools.sh
	pageapi/pagepb/generate.sh --check
	deploy/test/prometheus/check.sh
	$(GO) test ./deploy/test/lint
	$(GO) test -tags long -count=1 ./deploy/test/package
	release=$$(deploy/test/package/before.sh --source $(RELEASE)) && $(GO) run ./deploy/test/compat "$$release" .

PUBLISH_BENCH := -out deploy/test/bench -page docs/performance.md
PUBLISH_CHAOS := -results deploy/test/chaos/results.json -page docs/internals/chaos-results.md

.PHONY: docs
docs: ## regenerate docs/commands.md from the help texts
	$(GO) test -count=1 ./cmd/everpage -run '^TestCommandsPageIsCurrent$$' -update

.PHONY: bench
bench: build servers ## measure everything into docs/performance.md, about 70 minutes; PART=cost (or wide, ingest, clones, ...) only prints that part and compares it
	$(GO) run ./deploy/test/bench -against deploy/test/bench $(if $(PART),-only $(PART) -runs 2,$(PUBLISH_BENCH))

.PHONY: bench-growth
bench-growth: build servers ## measure a load with ten times the history and the database into docs/performance.md; about 20 minutes and 25 GB of disk
	$(GO) run ./deploy/test/bench -only growth $(PUBLISH_BENCH)

.PHONY: bench-scale
bench-scale: build servers ## measure commands at 2 GB and at 20 GB into docs/performance.md; about 25 minutes and 40 GB of disk
	$(GO) run ./deploy/test/bench -only scale $(PUBLISH_BENCH)

.PHONY: bench-files
bench-files: build servers ## measure a node with the 135,000 files of a 2 TB database into docs/performance.md; about 5 minutes and 6 GB of disk
	$(GO) run ./deploy/test/bench -only files $(PUBLISH_BENCH)

.PHONY: bench-large
bench-large: SCALE = 1000
bench-large: build servers ## measure clones of a 15 GB database into docs/performance.md; about 20 minutes, 50 GB of disk and 20 GB of memory
	$(GO) run ./deploy/test/bench -only large -clone-scale $(SCALE) $(PUBLISH_BENCH)

.PHONY: reports
reports: ## regenerate the performance, chaos and redo coverage pages from their stored results
	$(GO) run ./deploy/test/bench -page-only $(PUBLISH_BENCH)
	$(GO) run ./deploy/test/chaos -page-only $(PUBLISH_CHAOS)
	$(GO) run ./deploy/test/coverage -page-only

.PHONY: ci-long
ci-long: servers ## the data of earlier releases, and the share of the long tests that the commit chooses; SHARE=N and MAJOR=N choose another
	@deploy/test/chaos/tools.sh
	@$(call run_tests,-tags $(LONG) -run '^TestDataOfEarlierReleases$$')
	@deploy/test/e2e/share.sh '$(SHARE)' '$(MAJOR)'

.PHONY: imports
imports: servers ## import the backups of pgBackRest, Barman and pg_basebackup, and undo an accident from each; as root
	$(LONG_TEST) -timeout 30m -run 'TestBackupToolsAreImported|TestBackupsOfEachMajor'

.PHONY: standbys
standbys: servers ## stock standbys, recoveries and pg_receivewal follow random clones, failovers, restores in place and kills; EVERPAGE_SEED=N repeats a run
	$(LONG_TEST) -timeout 60m -run 'TestStandbysAtRandom$$'

.PHONY: majors
majors: servers ## the tests of copies, rights in everpage sql, rescued definitions and row history, on the majors that make test leaves out
	$(LONG_TEST) -timeout 30m -run 'TestCopiesOfEachMajor|TestRightsOfTodayOnOtherMajors|TestRescueDefinitionsOnOtherMajors|TestRescueWithoutPgDump|TestRowHistoryOnEachMajor'

.PHONY: rows
rows: servers ## changes, diff, undo, row history and rescue against their oracles: every major, three nodes, collected, from the object store, across a failover
	$(LONG_TEST) -timeout 120m -run 'TestRows(OnEachMajor|OnThreeNodes|AfterCollection|FromTheStoreAlone|BeyondLocalHistory|AcrossFailover)$$|^TestAccidents(OnEachMajor|OfRealTools)$$|InEachSituation$$'

.PHONY: fuzz
fuzz: FUZZTIME = 30s
fuzz: ## run every fuzz target for FUZZTIME; make test runs their seeds only
	@git grep -oE '^func Fuzz\w+' -- '*_test.go' | sed -E 's|/[^/]*:func | |' | while read -r package target; do \
		$(GO) test -run '^$$' -fuzz "^$$target\$$" -fuzztime $(FUZZTIME) ./$$package </dev/null || exit 1; done

.PHONY: console-test
console-test: servers ## open the console in a headless Chromium, beside a node under load; pictures of it go to out/console
	@deploy/test/console/tools.sh
	@mkdir -p out/console
	$(GO) test -tags $(LONG) -timeout 20m -run TestConsole ./cmd/internal/console -pictures $(abspath out/console)

.PHONY: rolling
rolling: servers ## replace three nodes of each earlier release by this one under load, add a second source, and open the data that those releases wrote
	$(LONG_TEST) -timeout 40m -run 'TestRollingUpgrade|TestDataOfEarlierReleases'

.PHONY: sources
sources: servers ## several sources in one cluster, through kills, failovers and the loss of all nodes; EVERPAGE_SEED=N repeats a run
	$(LONG_TEST) -timeout 60m -run '^TestSources'

.PHONY: primary
primary: servers ## synchronous commits and slots while nodes come and go at random; EVERPAGE_SEED=N repeats a run
	$(LONG_TEST) -timeout 30m -run '^TestPrimary(Commits|Faults)'

.PHONY: branches
branches: servers ## branches on all majors, and under 100 random faults; as root, about 15 minutes
	@deploy/test/chaos/tools.sh
	$(LONG_TEST) -timeout 60m -run '^TestBranches'

.PHONY: chaos
chaos: build servers ## inject faults into clusters under load: docs/internals/chaos-results.md; as root, about an hour
	@deploy/test/chaos/tools.sh
	$(LONG_TEST) -timeout 30m -run 'TestSourcesUnderFaults|TestSourcesBesideAnUnknownRecord'
	$(GO) run ./deploy/test/chaos -binary $(abspath $(BIN)) $(PUBLISH_CHAOS)

.PHONY: soak
soak: build servers ## twenty minutes of load with two minutes of history: bytes reach a plateau, reads inside are right, outside refused
	$(GO) run ./deploy/test/soak -binary $(abspath $(BIN))

.PHONY: loss
loss: servers ## delete the data of two nodes of three, of all, and of all with the primary, under load: all is back, page by page and commit by commit
	$(LONG_TEST) -timeout 0 -run TestLongRunLoss -loss-lsns 50

.PHONY: year
year: STEPS = 40
year: servers ## STEPS events of an operator, such as failovers, disks set back and disasters, on one node and on three; EVERPAGE_SEED=N repeats a run
	$(LONG_TEST) -timeout 0 -run TestYearOfOperation -year-steps $(STEPS) -year-events '$(EVENTS)'

.PHONY: kept-points
kept-points: servers ## every command at a kept point, on three nodes, after a failover and collection: a few minutes
	$(LONG_TEST) -timeout 20m -run TestKeptPoints

.PHONY: storefaults
storefaults: servers ## the object store down, throttled, slow, cut short, denied, cut off from the leader alone; nodes and whole clusters paused and awake again; a disk budget: about six minutes
	$(LONG_TEST) -timeout 30m -run 'TestStoreFaults|TestPausedNodes|TestTakeover|TestRecoveredWithoutPassword|TestDiskBudget|TestLocalHistory'

.PHONY: longrun
longrun: servers ## random workloads, kills, restores, clones and clone faults, for hours; EVERPAGE_SEED=N repeats a run
	$(LONG_TEST) -timeout 0 -run TestLongRunPages -longrun-rounds 14
	$(LONG_TEST) -timeout 0 -run TestLongRunKills -longrun-rounds 5
	$(LONG_TEST) -timeout 0 -run TestLongRunRestores -longrun-rounds 2 -longrun-copies 20
	@for major in 14 15 16 17 18 19; do \
		$(LONG_TEST) -timeout 0 -run TestLongRunClones -longrun-major $$major -longrun-rounds 2 -longrun-copies 15 || exit 1; done
	$(LONG_TEST) -timeout 20m -run TestRelFindAmongManyRelations
	$(LONG_TEST) -timeout 0 -run TestLongRunCloneFaults -longrun-rounds 4

.PHONY: newest
newest: ## the newest minor release of each major that can be had today, held against redo: about three minutes each
	$(GO) run ./deploy/test/coverage newest

.PHONY: redo-coverage
redo-coverage: servers ## compare redo with real servers, by record type: docs/internals/redo-coverage.md; resumable
	$(GO) run ./deploy/test/coverage
