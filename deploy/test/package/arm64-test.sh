#!/usr/bin/env bash
# arm64-test.sh [BINARY]   on an amd64 machine, run a node of the arm64 build under QEMU and compare its pages with those
#                          of a real primary and of a native node. Without BINARY the published binary is built first.
set -euo pipefail
binary=${1:+$(realpath "$1")}
cd "$(dirname "$0")/../../.."
. deploy/package/tools.sh
need qemu-aarch64 qemu-user
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
if [ -z "$binary" ]; then
	binary=$work/everpage
	build_for linux/arm64 "$binary"
fi
printf '#!/usr/bin/env bash\nexec qemu-aarch64 %q "$@"\n' "$binary" >"$work/emulated"
chmod +x "$work/emulated"
"$work/emulated" version
go test -tags long,pebblegozstd -count=1 -timeout 30m -v -run 'TestEmulatedNode$' ./deploy/test/e2e -emulated "$work/emulated"
