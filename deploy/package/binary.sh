#!/usr/bin/env bash
# binary.sh FILE [RELEASE]   build everpage as it is published, for GOOS and GOARCH. CC names the C compiler for Linux.
set -euo pipefail
cd "$(dirname "$0")/../.."
unset GOFLAGS # those of the Makefile turn optimizations off
link="-s -w ${2:+-X everpage/cmd/node.release=$2}"
if [ "$(go env GOOS)" = linux ]; then
	# Without cgo Pebble's cache would be in Go's heap, and count against a node's memory limit. The binary is static, so
	# that it runs on every distribution; Go's own resolver and user lookup need no shared libraries.
	CGO_ENABLED=1 go build -trimpath -buildvcs=true -tags netgo,osusergo,pebblegozstd -o "$1" \
		-ldflags "$link -linkmode external -extldflags '-static -Wl,--build-id=none'" ./cmd/everpage
else
	# No node runs there, and the profile is a node's.
	CGO_ENABLED=0 go build -trimpath -buildvcs=true -tags pebblegozstd -pgo=off -o "$1" -ldflags "$link" ./cmd/everpage
fi
