#!/bin/bash
# Measures which statements of cmd/node/... run in tests that need no running PostgreSQL: its own tests with -short, and
# the simulation's scripts in testdata. Random seeds and slow scripts do not count. A real server only makes the
# simulation's recording, once, and no node sees it.
set -euo pipefail
cd "$(dirname "$0")/../../.."
least=60
out=out/node-coverage
mkdir -p "$out"

measure() {
	local name=$1
	shift
	${GO:-go} test -vet=off -ldflags=-s -count=1 -coverpkg=./cmd/node/... -coverprofile="$out/$name.out" "$@" >"$out/$name.log" 2>&1 || {
		cat "$out/$name.log"
		exit 1
	}
}
measure own -short ./cmd/node/...
measure scripts -run '^TestScripts$' ./deploy/test/sim
{
	cat "$out/own.out"
	tail -n +2 "$out/scripts.out"
} >"$out/all.out"

# A line of a profile has a block, its number of statements, and whether it ran. Each test binary repeats the blocks.
awk -v least="$least" '
	NR > 1 {
		statements[$1] = $2
		runs[$1] += $3
	}
	END {
		for (block in statements) {
			package = block
			sub(/\/[^\/]*$/, "", package)
			total[package] += statements[block]
			if (runs[block] > 0) covered[package] += statements[block]
		}
		for (package in total) {
			printf "%-42s %5.1f %% of %d\n", package, 100 * covered[package] / total[package], total[package] | "sort"
			all += total[package]
			allCovered += covered[package]
		}
		close("sort")
		printf "%.1f %% of %d statements; %d %% are required. See: go tool cover -html=%s\n", 100 * allCovered / all, all, least, FILENAME
		exit (100 * allCovered < least * all)
	}' "$out/all.out"
