#!/bin/bash
# Runs three Everpage nodes, a console, a PostgreSQL primary and pgbench on this machine's loopback address, for trying
# things out. Each page is stored on two of the three nodes, so clients have to route their reads.
set -euo pipefail

usage() {
	cat <<END
usage: $0 COMMAND

  start          start everything on free ports, read a page, and print a link to the console
  start --disk SIZE
                 likewise, with an object store, and a mounted primary that stays within SIZE (at least 192MB)
  move           stop that primary, and let one in a new directory take over
  console        print a new link to the console; each works once, within a minute
  status         show the processes and the nodes
  servers        print the nodes' addresses, for --server or EVERPAGE_SERVER
  kill NODE      kill node1, node2 or node3 with SIGKILL
  restart NODE   start that node again, after stopping it if it is running
  stop           stop everything, and delete its data and logs

  EVERPAGE                  the program (default: bin/everpage of this checkout, or else the installed one)
  EVERPAGE_CLUSTER_DIR      the directory for data and logs (default: /tmp/everpage-cluster)
  EVERPAGE_CLUSTER_PGPORT   the primary's port (default: 5439 if it is free)
  EVERPAGE_CLUSTER_SCALE    pgbench's scale (default: 5)

PostgreSQL 14 or later must be installed. The script uses the initdb in PATH, or else the newest packaged server.
END
}

checkout=$(cd "$(dirname "$0")/.." && pwd)
dir=$(realpath -m "${EVERPAGE_CLUSTER_DIR:-/tmp/everpage-cluster}")
pgport=${EVERPAGE_CLUSTER_PGPORT:-}
scale=${EVERPAGE_CLUSTER_SCALE:-5}
nodes=(node1 node2 node3)
shards=64
replicas=2

everpage=${EVERPAGE:-$checkout/bin/everpage}
if [ -z "${EVERPAGE:-}" ] && [ ! -x "$everpage" ]; then
	everpage=everpage
fi

# Settings that are meant for a real installation, such as its object store, must not reach these servers.
for variable in "${!EVERPAGE_@}" "${!PG@}"; do
	[ "$variable" = EVERPAGE_TEST_SERVERS ] || unset "$variable"
done

say() { printf '\n== %s\n' "$*"; }

fail() {
	echo "local-cluster.sh: $*" >&2
	exit 1
}

# Ports

# port_in_use PORT reports whether a TCP or UDP socket has that local port. State 06 is TIME_WAIT.
port_in_use() {
	awk -v port="$(printf ':%04X$' "$1")" '$2 ~ port && $4 != "06" { found = 1 } END { exit !found }' /proc/net/{tcp,udp}*
}

# take_port NAME [PREFERRED] assigns a free port to a name. The spare ones lie below the kernel's ephemeral ports.
spare_port=25430
take_port() {
	local port=${2:-}
	while [ -z "$port" ] || port_in_use "$port" || grep -q " $port\$" "$dir/ports"; do
		port=$((spare_port++))
	done
	echo "$1 $port" >>"$dir/ports"
}

port() { awk -v name="$1" '$1 == name { print $2 }' "$dir/ports"; }
address() { echo "127.0.0.1:$(port "$1")"; }
servers() { echo "$(address node1),$(address node2),$(address node3)"; }

# Processes

# alive NAME reports whether a process is running. Each has the directory among its arguments, which distinguishes it
# from a later process with the same ID.
alive() {
	[ -f "$dir/$1.pid" ] && grep -qsF "$dir/" "/proc/$(cat "$dir/$1.pid")/cmdline"
}

# background NAME COMMAND… starts a process that outlives this script, and logs to NAME.log.
background() {
	local name=$1
	shift
	setsid "$@" >>"$dir/$name.log" 2>&1 </dev/null &
	echo $! >"$dir/$name.pid"
	until alive "$name" || ! kill -0 $! 2>/dev/null; do
		sleep 0.05
	done
}

# terminate NAME SIGNAL sends the signal, and waits until the process has exited.
terminate() {
	alive "$1" || return 0
	local pid deadline=$((SECONDS + 30))
	pid=$(cat "$dir/$1.pid")
	kill "-$2" "$pid" 2>/dev/null || true
	while alive "$1"; do
		if ((SECONDS > deadline)); then
			echo "$1 (process $pid) did not stop within 30 s, and is killed" >&2
			kill -KILL "$pid"
			return
		fi
		sleep 0.1
	done
}

# await NAME WHAT COMMAND… repeats a command until it succeeds. It fails at once if the process NAME exits.
await() {
	local name=$1 what=$2 deadline=$((SECONDS + 180))
	shift 2
	until "$@" >/dev/null 2>&1; do
		alive "$name" || fail "$name has exited; its log ends with:"$'\n'"$(tail -n 5 "$dir/$name.log")"
		((SECONDS < deadline)) || fail "timed out waiting for $what; see $dir/$name.log"
		sleep 0.2
	done
}

# The cluster

client() { "$everpage" --server "$(servers)" "$@"; }
sql() { "$bin/psql" -qAtX -h "$dir/socket" -p "$(port primary)" -U postgres -c "$1" postgres; }

# quietly COMMAND… runs a command of Everpage, whose output goes to COMMAND.log and is shown only if it fails.
quietly() {
	client "$@" --quiet >"$dir/$1.log" 2>&1 || fail "$(cat "$dir/$1.log")"
}

# exists reports whether the directory holds a cluster. It refuses any other content, which stop would delete.
exists() {
	[ -e "$dir" ] || return 1
	[ -O "$dir" ] || fail "$dir belongs to another account: set EVERPAGE_CLUSTER_DIR"
	[ -n "$(ls -A "$dir")" ] || return 1
	[ -f "$dir/initdb.log" ] || fail "$dir was not created by this script: set EVERPAGE_CLUSTER_DIR to a new directory"
}

require_cluster() {
	if ! exists; then
		echo "there is no cluster in $dir; start one with: $0 start" >&2
		exit 3
	fi
}

# installed_postgres prints the directory of PostgreSQL's programs: that of the initdb in PATH, or else the newest one
# of the Debian or RPM packages.
installed_postgres() {
	local initdb
	initdb=$(command -v initdb) || initdb=$(ls -v /usr/lib/postgresql/*/bin/initdb /usr/pgsql-*/bin/initdb 2>/dev/null | tail -n 1) || true
	[ -n "$initdb" ] || fail "PostgreSQL was not found: install its server (Debian: apt install postgresql), or add its programs to PATH"
	dirname "$(realpath "$initdb")"
}

# use_postgres DIRECTORY sets the directory of PostgreSQL's programs, and the account that runs them.
use_postgres() {
	local program
	bin=$1
	for program in postgres psql pgbench; do
		[ -x "$bin/$program" ] || fail "$bin has no $program: put a complete installation of PostgreSQL first in PATH"
	done
	account=$(id -u)
	as_account=(env -C /)
	if [ "$account" = 0 ]; then # PostgreSQL refuses to run as root
		account=$(id -un postgres 2>/dev/null || echo nobody)
		as_account+=(setpriv --reuid "$account" --regid "$(id -g "$account")" --init-groups)
	fi
}

create_primary() {
	install -d -m 700 -o "$account" "$dir/primary" "$dir/socket"
	"${as_account[@]}" "$bin/initdb" -D "$dir/primary" -U postgres --auth=trust --encoding=UTF8 --no-locale \
		--data-checksums --no-sync >"$dir/initdb.log"
	cat >>"$dir/primary/postgresql.conf" <<END
listen_addresses = '127.0.0.1'
port = $(port primary)
unix_socket_directories = '$dir/socket'
max_wal_senders = 20
max_replication_slots = 20
max_slot_wal_keep_size = 10GB
END
	if has_limit; then
		printf '%s\n' 'max_wal_size = 32MB' 'min_wal_size = 32MB' 'max_slot_wal_keep_size = 1GB' >>"$dir/primary/postgresql.conf"
	fi
}

# start_primary DATA starts the server.
start_primary() {
	echo "$1" >"$dir/data"
	background primary "${as_account[@]}" "$bin/postgres" -D "$1"
	await primary "the primary" sql 'SELECT 1'
}

start_pgbench() {
	background pgbench "$bin/pgbench" -h "$dir/socket" -p "$(port primary)" -U postgres -n -c 2 -R 50 -T 86400 -P 60 postgres
}

has_limit() { [ -s "$dir/limit" ]; }
restore() { client restore "$@" --clones "$dir/clones" --quiet; }

# remove_mount DATA gives up a mounted directory, and deletes it.
remove_mount() {
	restore "$1" --unmount --force >>"$dir/restore.log" 2>&1 || ! mountpoint -q "$1" || fail "$(tail -n 1 "$dir/restore.log")"
	rm -rf "$1" "$1.everpage"
}

remove_mounts() {
	local stored
	for stored in "$dir"/mounts/*.everpage; do
		[ ! -d "$stored" ] || remove_mount "${stored%.everpage}"
	done
}

# take_over replaces the primary with one in the next of the directories mounts/primary1, mounts/primary2 and so on.
take_over() {
	local old new
	old=$(cat "$dir/data")
	new=$dir/mounts/primary$((${old##*/primary} + 1))
	install -d -o "$account" -g "$(id -g "$account")" "$dir/mounts"
	terminate primary INT
	if ! restore "$new" --in-place --take-over --mount --disk "$(cat "$dir/limit")" >"$dir/restore.log" 2>&1; then
		start_primary "$old"
		fail "the primary stays in $old: $(cat "$dir/restore.log")"
	fi
	start_primary "$new"
	make_synchronous # the successor has the settings that the nodes captured last, which may lack this one
	await primary "the nodes to follow it" synchronous
	[ "$old" = "$dir/primary" ] || remove_mount "$old"
	echo "the primary runs in $new, within $(cat "$dir/limit")"
}

move() {
	has_limit || fail "only a primary with a limit can move; stop the cluster, and run: $0 start --disk 256MB"
	(($(running_nodes) >= 2)) || fail "a move needs at least two running nodes; start another with: $0 restart NODE"
	use_postgres "$(cat "$dir/programs")"
	terminate pgbench TERM
	take_over
	start_pgbench
}

start_node() {
	local node=$1 role=(--join "$(address node1)")
	if [ "$node" = node1 ]; then
		role=(--shards "$shards" --replicas "$replicas")
	fi
	if has_limit; then
		role+=(--store "file://$dir/store")
	fi
	background "$node" "$everpage" serve --data "$dir/$node" --node "$node" --zone "${node/node/zone}" "${role[@]}" \
		--listen "$(address "$node")" --raft "$(address "$node-raft")" --gossip "$(address "$node-gossip")" \
		--http "$(address "$node-http")"
	await "$node" "$node to respond" "$everpage" --server "$(address "$node")" --timeout 2s node list
}

console_link() { "$everpage" console --link --console-listen "$(address console)"; }

# start_console starts a process that is independent of the nodes, so that it can show the loss of any of them. The
# clones that its user creates belong to this cluster.
start_console() {
	echo "clones: '$dir/clones'" >"$dir/console.yaml"
	background console "$everpage" console --config "$dir/console.yaml" --server "$(servers)" --console-listen "$(address console)"
	await console "the console" console_link
}

console() {
	alive console || start_console
	console_link
}

remove_clones() {
	local name
	[ -d "$dir/clones" ] || return 0
	for name in $(client clone list --clones "$dir/clones" | awk 'NR > 1 { print $1 }'); do
		quietly clone rm "$name" --force --clones "$dir/clones"
	done
}

# replicated reports whether all nodes stream WAL and store shards, and no shard is being copied.
replicated() {
	client node list -o json | awk -v want=$((shards * replicas)) '
		/"full_shards"/ { full += $2; storing += ($2 + 0 > 0) }
		/"joining_shards"/ { joining += $2 }
		/"follow": "streaming"/ { streaming++ }
		END { exit !(full == want && storing == 3 && joining == 0 && streaming == 3) }'
}

# running_nodes prints how many nodes are running.
running_nodes() {
	local name count=0
	for name in "${nodes[@]}"; do
		if alive "$name"; then
			count=$((count + 1))
		fi
	done
	echo "$count"
}

# synchronous reports whether all running nodes confirm commits.
synchronous() { [ "$(sql "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'")" = "$(running_nodes)" ]; }

make_synchronous() {
	sql "ALTER SYSTEM SET synchronous_standby_names = 'ANY 2 (node1, node2, node3)'"
	sql 'SELECT pg_reload_conf()' >/dev/null
}

start() {
	local limit=${1:-} name lsn programs preferred=5430
	command -v "$everpage" >/dev/null || fail "$everpage was not found: run make build"
	if exists; then
		for name in primary "${nodes[@]}" console; do
			! alive "$name" || fail "a cluster is already running in $dir; stop it with: $0 stop"
		done
		remove_mounts
		rm -rf "$dir" # left behind by a reboot
	fi
	if [ -n "$pgport" ] && port_in_use "$pgport"; then
		fail "port $pgport of EVERPAGE_CLUSTER_PGPORT is in use"
	fi
	programs=$(installed_postgres)
	use_postgres "$programs"
	install -d -m 755 "$dir"
	touch "$dir/initdb.log" "$dir/ports"
	echo "$programs" >"$dir/programs"
	printf %s "$limit" >"$dir/limit"
	trap 'echo "the start failed; the logs are in $dir; clean up with: $0 stop" >&2' EXIT

	take_port primary "${pgport:-5439}"
	for name in "${nodes[@]}"; do
		take_port "$name" "$preferred"
		take_port "$name-raft"
		take_port "$name-gossip"
		take_port "$name-http"
		preferred=$((preferred + 10))
	done
	take_port console 8430

	say "A PostgreSQL primary from $bin on port $(port primary), with pgbench's tables"
	create_primary
	start_primary "$dir/primary"
	"$bin/pgbench" -h "$dir/socket" -p "$(port primary)" -U postgres -i -q -s "$scale" postgres >"$dir/pgbench.log" 2>&1

	say "Three nodes at $(servers), with each page on two of them"
	for name in "${nodes[@]}"; do
		start_node "$name"
	done
	quietly attach "postgresql://postgres@$(address primary)/postgres" --wait
	quietly retention set 1d --yes
	await node1 "the replicas of all shards" replicated
	client node list

	say "pgbench, whose commits wait for two of the three nodes"
	make_synchronous
	if has_limit; then
		quietly backup now
		quietly verify
		await primary "the nodes to confirm commits" synchronous
		take_over
	fi
	lsn=$(sql 'SELECT pg_current_wal_flush_lsn()')
	start_pgbench
	echo "pgbench began at LSN $lsn"

	say "A page as it was at that LSN, from a node that stores it"
	client page get pgbench_branches 0 --lsn "$lsn" --route

	say "The console"
	console
	trap - EXIT
	cat <<END

Kill the node that answered, and read the page again:
  $0 kill NODE
  $everpage page get pgbench_branches 0 --lsn $lsn --route --server $(servers)
  $0 restart NODE
For a new link to the console:
  $0 console
When you have finished:
  $0 stop
END
}

status() {
	local name
	for name in primary "${nodes[@]}" pgbench console; do
		if alive "$name"; then
			printf '%-8s process %s, log %s\n' "$name" "$(cat "$dir/$name.pid")" "$dir/$name.log"
		else
			printf '%-8s is not running\n' "$name"
		fi
	done
	echo
	client node list
}

stop() {
	local name
	if ! exists; then
		echo "there is no cluster in $dir"
		return
	fi
	terminate console TERM
	remove_clones
	terminate pgbench TERM
	if has_limit; then # a server that waits for a page cannot exit
		for name in "${nodes[@]}"; do
			alive "$name" || (start_node "$name") || true
		done
	fi
	terminate primary QUIT
	remove_mounts
	for name in "${nodes[@]}"; do
		terminate "$name" TERM
	done
	rm -rf "$dir"
	echo "stopped the cluster, and deleted $dir"
}

case $* in
start | stop)
	"$1"
	;;
"start --disk "?*)
	start "${*:3}"
	;;
status | servers | move | console)
	require_cluster
	"$1"
	;;
"kill node"[123])
	require_cluster
	alive "$2" || fail "$2 is not running"
	terminate "$2" KILL
	echo "killed $2"
	;;
"restart node"[123])
	require_cluster
	terminate "$2" TERM
	start_node "$2"
	echo "$2 is running"
	;;
help | --help | -h)
	usage
	;;
*)
	usage >&2
	exit 2
	;;
esac
