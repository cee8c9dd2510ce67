#!/usr/bin/env bash
# install.sh install     install the program, manual pages, shell completions, documentation and systemd units
# install.sh uninstall   remove them; history, clones and settings are never touched
#
# "make install", the tarballs and the Debian package all get their files from here. The script needs neither Go nor
# Git and does not write to the checkout, so root can run it in another user's. It also runs in the bash 3.2 of macOS.
#
# PREFIX        where the files will be used (default /usr/local)
# DESTDIR       a staging directory that is prepended to every path
# BINARY        the program to install (default bin/everpage of the checkout)
# HOST_BINARY   a build that runs here, to generate manual pages and completions (default BINARY)
# TARGET_OS     linux or darwin (default this machine's); only Linux gets systemd's files
set -euo pipefail
umask 022

fail() {
	echo "install.sh: $*" >&2
	exit 1
}

checkout=$(cd "$(dirname "$0")/../.." && pwd)
binary=${BINARY:-$checkout/bin/everpage}
host_binary=${HOST_BINARY:-$binary}
os=${TARGET_OS:-$(uname -s | tr '[:upper:]' '[:lower:]')}

# Not every shell expands the tilde in "make PREFIX=~/.local".
prefix=${PREFIX-/usr/local} destdir=${DESTDIR:-}
case $prefix in '~' | '~/'*) prefix=$HOME${prefix#'~'} ;; esac
case $destdir in '~' | '~/'*) destdir=$HOME${destdir#'~'} ;; esac
case $prefix in
'') fail "PREFIX is empty: specify a directory such as /usr/local" ;;
/*) ;;
*)
	[ -z "$destdir" ] || fail "PREFIX \"$prefix\" must be an absolute path when DESTDIR is set"
	prefix=$PWD/$prefix
	;;
esac
prefix=${prefix%/}
root=$destdir$prefix

doc=share/doc/everpage
bash_completion=share/bash-completion/completions/everpage
zsh_completion=share/zsh/site-functions/_everpage
fish_completion=share/fish/vendor_completions.d/everpage.fish
sysusers=lib/sysusers.d/everpage.conf
units=(everpage.service everpage-clones.service everpage-clones@.service everpage-sql.service everpage-prove.service everpage-prove.timer everpage-prove@.service everpage-prove@.timer
	everpage-copy.service everpage-copy.timer everpage-part@.service everpage-primary.service everpage-primary@.service)

# put FILE PATH copies a file to a path below the prefix.
put() {
	mkdir -p "$root/${2%/*}"
	install -m 644 "$1" "$root/$2"
}

# remove_pages removes the files whose names change between releases.
remove_pages() { rm -rf "${root:?}/$doc" "$root/share/man/man1/everpage.1" "$root/share/man/man1/"everpage-*.1; }

# unit NAME prints a systemd unit that starts the installed program.
unit() {
	local program=$prefix/bin/everpage line
	case $program in *' '*) program=\"$program\" ;; esac
	while IFS= read -r line; do
		case $line in ExecStart=/usr/bin/everpage\ *) line=ExecStart=${program//%/%%}${line#ExecStart=/usr/bin/everpage} ;; esac
		printf '%s\n' "$line"
	done <"$checkout/deploy/systemd/$1"
}

install_all() {
	[ -x "$binary" ] || fail "$binary does not exist: run \"make build\" first"
	mkdir -p "$root/bin" && [ -w "$root/bin" ] ||
		fail "cannot write to $root/bin: use sudo, or another prefix such as PREFIX=\$HOME/.local"

	# Everything is generated before an installed file is replaced.
	work=$(mktemp -d)
	trap 'rm -rf "$work" "$root/bin/.everpage.new"' EXIT
	mkdir "$work/man"
	"$host_binary" man "$work/man"
	local shell file
	for shell in bash zsh fish; do "$host_binary" completion "$shell" >"$work/$shell"; done

	# A standby's restore_command may run the program at any time, so it is replaced atomically.
	install -m 755 "$binary" "$root/bin/.everpage.new"
	mv -f "$root/bin/.everpage.new" "$root/bin/everpage"

	remove_pages
	mkdir -p "$root/share/man/man1"
	install -m 644 "$work"/man/*.1 "$root/share/man/man1"
	put "$work/bash" "$bash_completion"
	put "$work/zsh" "$zsh_completion"
	put "$work/fish" "$fish_completion"
	# The manual keeps the checkout's layout, so that its links to these files work.
	(
		cd "$checkout"
		find LICENSE README.md ARCHITECTURE.md CHANGELOG.md docs \
			deploy/{Dockerfile,apparmor,compose,systemd,examples,kubernetes,grafana,haproxy/haproxy.cfg,prometheus/alerts.yml,console/*.png} \
			deploy/test/{bench,chaos,coverage}/results.md \
			pageapi/{example_test.go,python/getpage.py,pagepb/everpage/v1/*.proto} -type f ! -name '.*'
	) >"$work/docs"
	while IFS= read -r file; do put "$checkout/$file" "$doc/$file"; done <"$work/docs"
	if [ "$os" = linux ]; then
		install -m 755 "$checkout/deploy/local-cluster.sh" "$root/$doc/deploy/local-cluster.sh"
		for file in "${units[@]}"; do
			unit "$file" >"$work/unit"
			put "$work/unit" "lib/systemd/system/$file"
		done
		put "$checkout/deploy/systemd/everpage.sysusers" "$sysusers"
	fi
	echo "installed $root/bin/everpage; the manual is in $root/$doc"
}

uninstall_all() {
	local file found=
	[ ! -e "$root/bin/everpage" ] || found=yes
	for file in bin/everpage "$bash_completion" "$zsh_completion" "$fish_completion" "$sysusers"; do rm -f "$root/$file"; done
	for file in "${units[@]}"; do rm -f "$root/lib/systemd/system/$file"; done
	remove_pages
	if [ -n "$found" ]; then
		echo "removed Everpage from ${root:-/}; history, clones and settings are kept"
	else
		echo "install.sh: note: $root/bin/everpage does not exist; specify the PREFIX that was used to install" >&2
	fi
}

case ${1:-} in
install) install_all ;;
uninstall) uninstall_all ;;
*) fail "usage: install.sh install|uninstall" ;;
esac
