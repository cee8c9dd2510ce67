#!/usr/bin/env bash
# Lists, before anything is compiled, what the tests need and cannot install by themselves.
set -euo pipefail
missing=()
has() { command -v "$1" >/dev/null; }

[ "$(uname -s)-$(uname -m)" = Linux-x86_64 ] || missing+=("Linux on x86_64, for which the test servers are built")
[ "$(id -u)" = 0 ] || missing+=("root, to install packages and to create namespaces and mounts")
has apt-get || missing+=("Debian's apt-get, which installs PostgreSQL 15 and the backup tools")
has "${1:-go}" || missing+=("Go in PATH: https://go.dev/doc/install")
has cc || missing+=("a C compiler: apt-get install gcc libc6-dev")
has micromamba || missing+=("micromamba in PATH, which installs PostgreSQL from conda-forge: https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html")
[ -c /dev/fuse ] || missing+=("/dev/fuse: modprobe fuse, or start the container with --privileged")
if [ "$(id -u)" = 0 ] && ! unshare --mount --net true 2>/dev/null; then
	missing+=("the privilege to create namespaces: start the container with --privileged")
fi
# doctor, which the tests run, reports a fuller disk as a fault.
if df -Pk "${TMPDIR:-/tmp}" | awk 'NR == 2 { exit !($4 * 10 < $2) }'; then
	missing+=("a tenth of the disk of ${TMPDIR:-/tmp} free; TMPDIR selects another directory")
fi

[ ${#missing[@]} != 0 ] || exit 0
{
	echo "The tests need:"
	printf '  - %s\n' "${missing[@]}"
	echo '"make quick" runs those that need only Go and a C compiler.'
} >&2
exit 1
