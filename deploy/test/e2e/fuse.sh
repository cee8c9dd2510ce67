#!/usr/bin/env bash
# Installs, on Debian, the program by which ordinary users mount file systems, and gives the device the mode that udev gives it where udev runs.
set -euo pipefail
chmod 0666 /dev/fuse
command -v fusermount3 >/dev/null && exit 0
export DEBIAN_FRONTEND=noninteractive
# The tests of another package may be installing something.
install() { apt-get -o DPkg::Lock::Timeout=300 install -y -qq --no-install-recommends fuse3 >&2; }
install || { apt-get update -qq >&2 && install; }
