#!/usr/bin/env bash
# install-test.sh   install from a fresh clone of the last commit, delete the clone, and run the demo (a node, a real
#                   primary, an accident and its undo) with the installed program from another directory.
set -euo pipefail
cd "$(dirname "$0")/../../.."
checkout=$PWD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
chmod 755 "$work" # PostgreSQL runs as another user
prefix=$work/prefix
unset MAKEFLAGS DESTDIR

go build -o "$work/demo" ./deploy/demo
git clone --quiet "file://$checkout" "$work/clone"
make -C "$work/clone" install PREFIX="$prefix"

# After a build, installing needs no Go, which sudo may have removed from PATH.
make -C "$work/clone" install GO=false PREFIX=/usr DESTDIR="$work/stage"
cmp "$prefix/bin/everpage" "$work/stage/usr/bin/everpage"
rm -rf "$work/clone"

cd /
"$work/demo" --binary "$prefix/bin/everpage"

make -C "$checkout" uninstall PREFIX="$prefix"
left=$(find "$prefix" ! -type d)
[ -z "$left" ] || { printf 'install-test.sh: make uninstall left these files:\n%s\n' "$left" >&2; exit 1; }
