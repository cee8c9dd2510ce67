#!/usr/bin/env bash
# before.sh [COMMIT]   print the path of everpage as an earlier release had it (default: 0.1), building it when absent
set -euo pipefail
release=${1:-0.1} commit=${1:-6a5914b79f0d}
cd "$(dirname "$0")/../.."
home=$(deploy/postgres/fetch.sh --cache-dir)/everpage
binary=$home/everpage-$release
if [ ! -x "$binary" ]; then
	git cat-file -e "$commit^{commit}" 2>/dev/null || { echo "before.sh: this clone lacks commit $commit, release $release: run git fetch --unshallow" >&2; exit 1; }
	mkdir -p "$home"
	work=$(mktemp -d "$home/.build.XXXXXX")
	trap 'rm -rf "$work"' EXIT
	mkdir "$work/source"
	git archive "$commit" | tar -x -C "$work/source"
	(cd "$work/source" && go build -pgo=off -buildvcs=false -o "$work/everpage" ./cmd/everpage) >&2
	chmod -R a+rX "$home"
	mv "$work/everpage" "$binary"
fi
echo "$binary"
