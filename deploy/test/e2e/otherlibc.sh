#!/usr/bin/env bash
# otherlibc.sh             install a Debian release with another C library than this machine's, and the tests' locales in both
# otherlibc.sh COMMAND...  run a command in it as postgres, with this machine's PostgreSQL and temporary files
set -euo pipefail
umask 022
cache=$("$(dirname "$0")/../../postgres/fetch.sh" --cache-dir)
release=trixie
if grep -q VERSION_CODENAME=trixie /etc/os-release; then release=bookworm; fi
root=$cache/otherlibc/$release
locales=(en_US lv_LV)

install() {
	if ! command -v debootstrap >/dev/null || [ ! -e /usr/share/i18n/locales/en_US ] || [ ! -d "$root" ]; then
		apt-get -qq update
		DEBIAN_FRONTEND=noninteractive apt-get -qq -y -o DPkg::Lock::Timeout=300 install --no-upgrade debootstrap locales </dev/null
	fi
	for locale in "${locales[@]}"; do
		locale -a | grep -x "$locale.utf8" >/dev/null || localedef -i "$locale" -f UTF-8 "$locale.UTF-8"
	done
	if [ -d "$root" ]; then return; fi
	mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
	mkdir -p "$cache/otherlibc"
	new=$(mktemp -d "$root.XXXXXX")
	chmod 755 "$new"
	unshare --mount debootstrap --variant=minbase --include=locales "$release" "$new" "$mirror"
	for locale in "${locales[@]}"; do
		chroot "$new" localedef -i "$locale" -f UTF-8 "$locale.UTF-8"
	done
	# With LOCPATH=/bytewise, en_US sorts by bytes, as it does with musl.
	mkdir "$new/bytewise"
	cp -r "$new/usr/lib/locale/C.utf8" "$new/bytewise/en_US.utf8"
	mv -T "$new" "$root"
}

# The mounts are in a namespace of their own, and end with the command.
run() {
	[ -d "$root" ] || { echo "run $0 without arguments first" >&2; exit 1; }
	libraries=/usr/lib/$(uname -m)-linux-gnu
	# The control files of some extensions, such as PostGIS, are links through /etc/alternatives.
	for dir in /dev /proc /etc/alternatives /usr/lib/postgresql /usr/share/postgresql /usr/share/zoneinfo; do
		mount --rbind --mkdir "$dir" "$root$dir"
	done
	mount --bind /etc/passwd "$root/etc/passwd"
	mount --bind --mkdir "$libraries" "$root/hostlib" # for those that the other release lacks, such as ICU
	for dir in /tmp "${TMPDIR:-/tmp}" "$cache"; do
		mount --bind --mkdir "$dir" "$root$dir"
	done
	exec chroot "$root" setpriv --reuid postgres --regid "$(id -g postgres)" --clear-groups --pdeathsig QUIT \
		env LD_LIBRARY_PATH="$libraries:/hostlib" "$@"
}

case ${1:-} in
'') install >&2 ;;
--unshared) run "${@:2}" ;;
*) exec unshare --mount "$0" --unshared "$@" ;;
esac
