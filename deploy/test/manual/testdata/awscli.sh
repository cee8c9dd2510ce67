#!/bin/bash
# Installs Debian's AWS command line and library, which the guide to versioned buckets uses.
set -euo pipefail
if [ -x /usr/bin/aws ] && [ -d /usr/lib/python3/dist-packages/boto3 ]; then exit 0; fi
export DEBIAN_FRONTEND=noninteractive
install() { apt-get -qq -y -o DPkg::Lock::Timeout=300 install --no-install-recommends awscli python3-boto3; }
install || { apt-get -qq update && install; }
