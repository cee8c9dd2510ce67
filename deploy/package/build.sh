#!/usr/bin/env bash
# build.sh [RELEASE]   make dist/everpage-VERSION-OS-ARCH.tar.gz, for Linux also dist/everpage_VERSION_ARCH.deb, and
#                      dist/SHA256SUMS. The same commit and compilers always give the same files.
#
# RELEASE is the version to publish, such as 0.2.0. Without it the files are named after the commit.
# PLATFORMS lists what to build for, such as "linux/arm64 darwin/arm64" (default: this machine).
# EVERPAGE_DIST names another directory than dist.
# EVERPAGE_BINARY names a program that is already built, for tests. Only an uncompressed Debian package is then made.
set -euo pipefail
umask 022
cd "$(dirname "$0")/../.."
. deploy/package/tools.sh
release=${1:-}
dist=${EVERPAGE_DIST:-dist}
platforms=${PLATFORMS:-$host}

if [ -n "$release" ] && ! [[ $release =~ ^[0-9]+\.[0-9]+\.[0-9]+([-+][0-9A-Za-z.+-]+)?$ ]]; then
	echo "build.sh: invalid version \"$release\": use a form such as 0.2.0" >&2
	exit 1
fi
[[ $platforms != *linux/* ]] || need dh debhelper

SOURCE_DATE_EPOCH=$(git log -1 --format=%ct)
export SOURCE_DATE_EPOCH TZ=UTC LC_ALL=C.UTF-8
mkdir -p "$dist"
work=$(mktemp -d "$(realpath "$dist")/.build.XXXXXX")
trap 'rm -rf "$work"' EXIT

# This machine's binary reports the version, and generates the manual pages for all platforms.
if [ -z "${EVERPAGE_BINARY:-}" ]; then
	build_for "$host" "$work/host" "$release"
elif [ -z "$release" ]; then
	cp "$EVERPAGE_BINARY" "$work/host"
	export DPKG_DEB_COMPRESSOR_TYPE=none
else
	echo "build.sh: a release must be built from source: unset EVERPAGE_BINARY" >&2
	exit 1
fi
version=$("$work/host" version -o json | sed -n 's/^  "version": "\(.*\)",$/\1/p')
[ -n "$version" ] || { echo "build.sh: could not read the version of the binary" >&2; exit 1; }
# To Debian 0.2.0~dev... is older than 0.2.0. Builds between releases are sorted by the time of their commit.
debian_version=$version
case $version in
*-dev*) debian_version=${version%%-dev*}~dev$(date -d "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M%S).$(git rev-parse --short HEAD) ;;
esac

# stage PREFIX DESTDIR installs the current platform's files.
stage() {
	PREFIX=$1 DESTDIR=$2 BINARY=$binary HOST_BINARY=$work/host TARGET_OS=$os deploy/package/install.sh install >/dev/null
}

# tarball packs one directory with the layout of /usr/local.
tarball() {
	stage /usr/local "$dir/tar"
	mv "$dir/tar/usr/local" "$dir/tar/everpage-$version"
	tar -C "$dir/tar" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --owner=0 --group=0 --numeric-owner -c "everpage-$version" |
		gzip -9n >"$dir/everpage-$version-$os-$arch.tar.gz"
}

debian_package() {
	local source=$dir/source
	stage /usr "$source"
	cp -r deploy/package/debian "$source/debian"
	cp deploy/systemd/everpage.sysusers "$source/debian/"
	cat >"$source/debian/changelog" <<END
everpage ($debian_version) unstable; urgency=medium

  * Everpage $version.

 -- $(sed -n 's/^Maintainer: //p' deploy/package/debian/control)  $(date -R -d "@$SOURCE_DATE_EPOCH")
END
	# Nothing is compiled here, so the build dependencies of the other architecture are not needed.
	(cd "$source" && dpkg-buildpackage --build=binary --host-arch "$arch" --no-check-builddeps --no-sign) >"$dir/log" 2>&1 ||
		{ cat "$dir/log" >&2; exit 1; }
}

for platform in $platforms; do
	os=${platform%/*} arch=${platform#*/}
	dir=$work/$os-$arch binary=$work/host
	if [ "$platform" != "$host" ]; then
		binary=$dir/everpage
		build_for "$platform" "$binary" "$release"
	fi
	[ -n "${EVERPAGE_BINARY:-}" ] || tarball
	[ "$os" != linux ] || debian_package
done

# Files appear in dist only when all platforms have been built.
shopt -s nullglob
for file in "$work"/*/*.{tar.gz,deb}; do
	mv "$file" "$dist/"
	echo "$dist/${file##*/}"
done
(cd "$dist" && sha256sum -- everpage*.{tar.gz,deb} >SHA256SUMS)
echo "$dist/SHA256SUMS"
