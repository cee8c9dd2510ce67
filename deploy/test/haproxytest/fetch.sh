#!/usr/bin/env bash
# fetch.sh CACHE   prints the path of Debian's haproxy, and fetches it into that directory if it is not installed
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
command -v haproxy && exit

home=$1/haproxy
mkdir -p "$home"
exec 9>"$home/.lock"
flock 9
apt() { DEBIAN_FRONTEND=noninteractive apt-get -qq -y -o DPkg::Lock::Timeout=300 "$@" </dev/null >&2; }
if ! "$home/haproxy" -v >/dev/null 2>&1; then
	work=$(mktemp -d -p "$home")
	trap 'rm -rf "$work"' EXIT
	cd "$work"
	# Only the package's libraries are installed: it would start a server.
	apt download haproxy || { apt update && apt download haproxy; }
	libraries=$(dpkg-deb --field haproxy_*.deb Depends)
	apt satisfy --no-install-recommends "$libraries" || { apt update && apt satisfy --no-install-recommends "$libraries"; }
	dpkg-deb --fsys-tarfile haproxy_*.deb | tar -x ./usr/sbin/haproxy
	mv usr/sbin/haproxy "$home/"
fi
echo "$home/haproxy"
