#!/bin/bash
# tools.sh: installs, on Debian, what the chaos runs cut networks with.
set -euo pipefail
missing=()
command -v ip >/dev/null || missing+=(iproute2)
command -v nft >/dev/null || missing+=(nftables)
[ ${#missing[@]} != 0 ] || exit 0
install() { DEBIAN_FRONTEND=noninteractive apt-get -qq -y -o DPkg::Lock::Timeout=300 install --no-install-recommends "${missing[@]}" >/dev/null; }
install || { apt-get -qq update && install; }
