#!/usr/bin/env bash
# fetch.sh   prints the directory that has Debian's prometheus and promtool, and fetches them if they are not there
set -euo pipefail
cd "$(dirname "$0")"
if command -v prometheus >/dev/null && command -v promtool >/dev/null; then
	dirname "$(command -v prometheus)"
	exit
fi
home=$(../../postgres/fetch.sh --cache-dir)/prometheus
if [ ! -x "$home/usr/bin/promtool" ]; then
	mkdir -p "$home"
	work=$(mktemp -d -p "$home")
	trap 'rm -rf "$work"' EXIT
	# The package is not installed: it would start a server.
	(cd "$work" && apt-get download -qq prometheus 2>/dev/null || { apt-get update -qq && apt-get download -qq prometheus; }) >&2
	dpkg-deb --fsys-tarfile "$work"/prometheus_*.deb | tar -x -C "$work" ./usr/bin
	mkdir -p "$home/usr/bin"
	mv "$work/usr/bin/prometheus" "$home/usr/bin/"
	mv "$work/usr/bin/promtool" "$home/usr/bin/" # last: it tells that both are there
fi
echo "$home/usr/bin"
