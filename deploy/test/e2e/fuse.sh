#!/usr/bin/env bash
# Installs, on Debian, the program by which ordinary users mount file systems, and gives the device the mode that udev gives it where udev runs.
set -euo pipefail
chmod 0666 /dev/fuse
command -v fusermount3 >/dev/null && exit 0
export DEBIAN_FRONTEND=noninteractive
apt-get install -y -qq --no-install-recommends fuse3 >&2 || { apt-get update -qq >&2 && apt-get install -y -qq --no-install-recommends fuse3 >&2; }
