#!/usr/bin/env bash
# packages.sh programs    list the packages whose tests run everpage, or the scripts and tools of deploy
# packages.sh libraries   list the other packages with tests; Go's cache of results knows all that they depend on
set -euo pipefail
cd "$(dirname "$0")/../.."
go list -test -f '{{.ImportPath}} {{join .Deps " "}}' ./... | awk -v wanted="$1" '
	sub(/\.test$/, "", $1) {
		kind = ($1 ~ /^everpage\/deploy\// || /everpage\/deploy\/test\/nodetest/) ? "programs" : "libraries"
		if (kind == wanted) print $1
	}'
