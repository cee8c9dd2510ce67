#!/usr/bin/env bash
# Installs the browser that the console is tested in, where it is missing.
set -euo pipefail
if command -v chromium || command -v google-chrome; then exit 0; fi >/dev/null
if [ "$(id -u)" != 0 ]; then
  echo "tools.sh: Chromium is missing; run: sudo apt-get install chromium" >&2
  exit 1
fi
export DEBIAN_FRONTEND=noninteractive
apt-get update -qq >&2
apt-get -o DPkg::Lock::Timeout=300 install -y -qq --no-install-recommends chromium fonts-dejavu-core >&2
