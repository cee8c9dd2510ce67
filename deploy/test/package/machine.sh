# machine.sh: functions for tests that need a Debian of their own, with systemd and PostgreSQL.
#
# That machine is a container with a network of its own. Its root is a copy in memory of one that debootstrap makes once, so nothing is left behind.
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
cache=$(deploy/postgres/fetch.sh --cache-dir)/debian
root=$cache/bookworm
patience=60 # seconds, for whatever is waited for
path=/usr/sbin:/usr/bin:/sbin:/bin
export DEBIAN_FRONTEND=noninteractive

step() { printf '%4d s  %s\n' "$SECONDS" "$*"; }
fail() {
	echo "${0##*/}: $*" >&2
	exit 1
}

[ "$(id -u)" = 0 ] || fail "run it as root: it starts a container"

tools() {
	local missing=()
	command -v debootstrap >/dev/null || missing+=(debootstrap)
	command -v systemd-nspawn >/dev/null || missing+=(systemd-container)
	[ ${#missing[@]} != 0 ] || return 0
	apt-get install -y -qq --no-install-recommends "${missing[@]}" >&2 </dev/null ||
		{ apt-get update -qq && apt-get install -y -qq --no-install-recommends "${missing[@]}"; } >&2 </dev/null
}

# base makes the root that every run begins with: Debian, systemd and PostgreSQL.
base() (
	mkdir -p "$cache"
	exec 9>"$cache/.lock" # released with this subshell
	flock 9
	[ ! -e "$root/.done" ] || return 0
	step "make a clean Debian"
	local new=$cache/.new
	! mountpoint -q "$new/proc" || umount "$new/proc" # of a run that was killed
	rm -rf "$new"
	debootstrap --variant=minbase --include=systemd-sysv,dbus bookworm "$new" >"$cache/log" || fail "debootstrap failed: see $cache/log"
	! mountpoint -q "$new/proc" || umount "$new/proc"
	printf '#!/bin/sh\nexit 101\n' >"$new/usr/sbin/policy-rc.d" # or the package would start a server here
	chmod +x "$new/usr/sbin/policy-rc.d"
	chroot "$new" apt-get install -y -qq --no-install-recommends postgresql fuse3 iproute2 man-db patroni etcd-server >>"$cache/log" 2>&1 </dev/null || fail "apt-get failed: see $cache/log"
	rm "$new/usr/sbin/policy-rc.d"
	chroot "$new" systemctl disable etcd patroni postgresql 2>>"$cache/log"
	touch "$new/.done"
	mv -T "$new" "$root"
)

# boot starts the container in a control group of its own, so that what it makes there can be removed.
boot() {
	tools
	base
	step "start a machine"
	local h
	for h in /sys/fs/cgroup/systemd /sys/fs/cgroup/unified /sys/fs/cgroup; do
		[ -e "$h/cgroup.procs" ] && mkdir "$h/${work##*/}" 2>/dev/null && groups+=("$h/${work##*/}")
	done
	if [ -n "${rebootable:-}" ]; then
		mkdir "$work"/{changes,scratch,root}
		mount -t overlay overlay -o "lowerdir=$root,upperdir=$work/changes,workdir=$work/scratch" "$work/root"
	fi
	power_on
}

power_on() {
	local began=$SECONDS disk=(--volatile=overlay --directory="$root")
	[ -z "${rebootable:-}" ] || disk=(--directory="$work/root")
	(
		for g in "${groups[@]}"; do echo "$BASHPID" >"$g/cgroup.procs"; done
		exec systemd-nspawn --quiet --boot --register=no --keep-unit --private-network --link-journal=no --machine="${work##*.}" \
			--bind=/dev/fuse --bind-ro="$work:/packages:norbind" "${disk[@]}" >"$work/console" 2>&1 </dev/null
	) &
	container=$!
	until init=$(pgrep -P "$container") && inside systemctl is-system-running 2>/dev/null | grep -Eq 'running|degraded'; do
		[ -e "/proc/$container" ] && [ "$SECONDS" -lt "$((began + patience))" ] || fail "systemd does not start: $(tail "$work/console")"
		sleep 0.2
	done
}

journal() { inside journalctl --no-pager -n 40 -u "everpage*"; }
halt() { kill "$container"; } # it shuts the machine down

# restart_machine shuts the container down and starts it again. Set rebootable=yes before boot, so that it keeps its files.
restart_machine() {
	halt
	wait "$container"
	for g in "${groups[@]}"; do
		find "$g" -depth -type d -exec rmdir {} \;
		mkdir "$g"
	done
	power_on
}

tidy() {
	code=$?
	trap - EXIT
	if [ "$code" != 0 ] && [ -n "${init:-}" ]; then journal >&2 || true; fi
	if [ -n "${container:-}" ]; then
		halt 2>/dev/null || true
		wait "$container" 2>/dev/null || true
	fi
	for g in "${groups[@]}"; do find "$g" -depth -type d -exec rmdir {} \; ; done
	! mountpoint -q "$work/root" || umount "$work/root"
	rm -rf "$work"
	exit "$code"
}

inside() { nsenter --target "$init" --mount --uts --ipc --net --pid -- env -i PATH="$path" LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive "$@"; }
sql() { inside runuser -u postgres -- psql -XAtqc "$@"; }

# eventually COMMAND… waits until it succeeds.
eventually() {
	local end=$((SECONDS + patience))
	until "$@" >/dev/null 2>&1; do
		[ "$SECONDS" -lt "$end" ] || fail "not within $patience s: $*"
		sleep 0.2
	done
}

# expect WHAT WANT GOT
expect() { [ "$2" = "$3" ] || fail "$1: want '$2', got '$3'"; }

work=$(mktemp -d /tmp/everpage-package.XXXXXX)
groups=()
trap tidy EXIT
