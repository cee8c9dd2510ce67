#!/bin/bash
# Installs Debian's AWS command line, which the guide to versioned buckets uses.
set -euo pipefail
[ ! -x /usr/bin/aws ] || exit 0
export DEBIAN_FRONTEND=noninteractive
install() { apt-get -qq -y -o DPkg::Lock::Timeout=300 install --no-install-recommends awscli; }
install || { apt-get -qq update && install; }
