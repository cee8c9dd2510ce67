#!/bin/bash
# Installs, on Debian, the programs that the tests and the guides use besides PostgreSQL.
set -euo pipefail
missing=()
command -v ip >/dev/null || missing+=(iproute2)
command -v curl >/dev/null || missing+=(curl)
[ ${#missing[@]} != 0 ] || exit 0
export DEBIAN_FRONTEND=noninteractive
install() { apt-get -qq -y -o DPkg::Lock::Timeout=300 install --no-install-recommends "${missing[@]}"; }
install || { apt-get -qq update && install; }
