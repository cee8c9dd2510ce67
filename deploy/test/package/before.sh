#!/usr/bin/env bash
# Provides an earlier release from the repository's history, in the cache outside of the checkout.
#
#   before.sh VERSION             print the path of its everpage binary, building it when absent
#   before.sh --source VERSION    print the path of its source tree
#   before.sh --commit VERSION    print its commit
#
# VERSION is a release in the table of CHANGELOG.md#formats, or any commit.
set -euo pipefail
want=binary
case ${1:-} in --source | --commit)
	want=${1#--}
	shift
	;;
esac
release=${1:?usage: before.sh [--source | --commit] VERSION}
cd "$(dirname "$0")/../../.."
commit=$(awk -v release="$release" '$1 == "|" && $2 "" == release && $4 ~ /^[0-9a-f]+$/ && length($4) >= 7 { print $4 }' CHANGELOG.md)
commit=${commit:-$release}
home=$(deploy/postgres/fetch.sh --cache-dir)/releases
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
