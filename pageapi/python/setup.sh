#!/usr/bin/env bash
# Usage: setup.sh DIR
# Generates the Python modules of the page service into DIR, after installing the Debian packages that getpage.py needs
# if they are missing.
set -euo pipefail
[ $# = 1 ] || { echo "usage: setup.sh DIR" >&2; exit 2; }
packages=(python3-grpcio python3-protobuf python3-xxhash protobuf-compiler protobuf-compiler-grpc)
if ! { command -v protoc && command -v grpc_python_plugin && /usr/bin/python3 -c 'import grpc, google.protobuf, xxhash'; } >/dev/null 2>&1; then
  if [ "$(id -u)" != 0 ]; then
    echo "setup.sh: packages are missing; run: sudo apt-get install ${packages[*]}" >&2
    exit 1
  fi
  export DEBIAN_FRONTEND=noninteractive
  apt-get -o DPkg::Lock::Timeout=300 update -qq >&2
  apt-get -o DPkg::Lock::Timeout=300 install -y -qq --no-install-recommends "${packages[@]}" >&2
fi
mkdir -p -- "$1"
out=$(realpath -- "$1")
cd "$(dirname "$0")/../pagepb"
protoc -I . --plugin=protoc-gen-grpc_python="$(command -v grpc_python_plugin)" --python_out="$out" --grpc_python_out="$out" \
  everpage/v1/types.proto everpage/v1/page.proto
