#!/usr/bin/env bash
# Provides an earlier release from the repository's history, in the cache outside of the checkout.
#
#   before.sh [COMMIT]            print the path of its everpage binary, building it when absent (default: release 0.1)
#   before.sh --source COMMIT     print the path of its source tree
set -euo pipefail
want=binary
if [ "${1:-}" = --source ]; then want=source; shift; fi
release=${1:-0.1} commit=${1:-6a5914b79f0d}
cd "$(dirname "$0")/../.."
home=$(deploy/postgres/fetch.sh --cache-dir)/everpage
source=$home/source-$release binary=$home/everpage-$release

mkdir -p "$home"
chmod a+rx "$home"
exec 9>"$home/.lock"
flock 9
work=$(mktemp -d "$home/.build.XXXXXX")
trap 'rm -rf "$work"' EXIT

if [ ! -d "$source" ]; then
	if ! git cat-file -e "$commit^{commit}" 2>/dev/null; then
		echo "before.sh: this checkout lacks commit $commit of release $release; run: git fetch --unshallow" >&2
		exit 1
	fi
	mkdir "$work/source"
	git archive "$commit" | tar -x -C "$work/source"
	mv "$work/source" "$source"
fi
if [ $want = binary ] && [ ! -x "$binary" ]; then
	(cd "$source" && go build -pgo=off -buildvcs=false -o "$work/everpage" ./cmd/everpage) >&2
	chmod a+rx "$work/everpage"
	mv "$work/everpage" "$binary"
fi
echo "${!want}"
