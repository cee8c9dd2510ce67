#!/bin/bash
# Runs three Everpage nodes, a console, a PostgreSQL primary and pgbench on this machine's loopback address, for trying
# things out. Each page is stored on two of the three nodes, so clients have to route their reads.
set -euo pipefail

usage() {
	cat <<END
usage: $0 COMMAND

  start          start everything on free ports, read a page, and print a link to the console;
                 if the directory has a cluster, as after a reboot, continue with that
  start --disk SIZE
                 likewise, but the database lives on the nodes: "everpage primary" runs it within SIZE, with a spare
  move           stop that primary, so that the spare takes over, and start a new spare
  console        print a new link to the console; each works once, within a minute
  status         show the processes and the nodes
  servers        print the nodes' addresses, for --server or EVERPAGE_SERVER
  kill NODE      kill node1, node2 or node3 with SIGKILL
  restart NODE   start that node again, after stopping it if it is running
  stop           stop everything, and delete its data and logs
  stop --keep    stop everything; "start" then continues with the same database

  EVERPAGE                  the program (default: bin/everpage of this checkout, or else the installed one)
  EVERPAGE_CLUSTER_DIR      the directory for data and logs (default: /tmp/everpage-cluster)
  EVERPAGE_CLUSTER_PGPORT   the primary's port (default: 5439 if it is free)
  EVERPAGE_CLUSTER_SCALE    pgbench's scale (default: 5; with --disk, 40, which is about 600 MB)

If root names a directory below another user's, the agents of --disk are in /var/tmp; "stop" deletes them, too.

PostgreSQL 14 or later must be installed. The script uses the initdb in PATH, or else the newest packaged server.
END
}

checkout=$(cd "$(dirname "$0")/.." && pwd)
dir=$(realpath -m "${EVERPAGE_CLUSTER_DIR:-/tmp/everpage-cluster}")
pgport=${EVERPAGE_CLUSTER_PGPORT:-}
scale=${EVERPAGE_CLUSTER_SCALE:-}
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
sql() { "$bin/psql" -qAtX -c "$1" "$(url)"; }

# url prints a connection string that finds the primary.
url() {
	if has_limit; then
		echo "postgresql://postgres@$(address primary),$(address primary2)/postgres?target_session_attrs=read-write&connect_timeout=2"
	else
		echo "postgresql://postgres@$(address primary)/postgres"
	fi
}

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
}

start_pgbench() { background pgbench "$bin/pgbench" -n -c 2 -R 50 -T 86400 -P 60 -D "cluster=$dir/" "$(url)"; }
load_tables() { "$bin/pgbench" -i -q -s "${scale:-$1}" "$(url)" >"$dir/pgbench.log" 2>&1; }
start_plain_primary() {
	background primary "${as_account[@]}" "$bin/postgres" -D "$dir/primary"
	await primary "the primary" sql 'SELECT 1'
}

# A database on the nodes. Its two agents are the processes primary and primary2; either may be the spare.

# As root, "everpage primary" refuses a directory that another user could replace.
agents=$dir
if [ "$(id -u)" = 0 ]; then
	parent=$dir
	until [ "$parent" = / ]; do
		parent=$(dirname "$parent")
		if [ -e "$parent" ] && [ ! -O "$parent" ]; then
			agents=/var/tmp/everpage-agents-$(cksum <<<"$dir" | cut -d ' ' -f 1)
		fi
	done
fi

has_limit() { [ -s "$dir/limit" ]; }
has_role() { client status | grep "^$1 .* at $(address "$2")\$"; }
has_any_role() { has_role holder "$1" || has_role spare "$1"; }
is_serving() { has_role holder "$1" && grep '^holder: ' "$dir/$1.log" && sql 'SELECT 1'; }

start_agent() {
	local user=()
	[ "$(id -u)" != 0 ] || user=(--user "$account")
	: >"$dir/$1.log"
	background "$1" "$everpage" primary "$agents/$1" --disk "$(cat "$dir/limit")" --create --advertise "$(address "$1")" \
		--server "$(servers)" --token-file "$dir/token" --pg-bin "$bin" "${user[@]}" -- -k /tmp -c "hba_file=$dir/pg_hba.conf"
	await "$1" "the nodes to list it" has_any_role "$1"
}

create_database() {
	printf '%s\n' 'local all all trust' 'host all,replication all 127.0.0.1/32 trust' >"$dir/pg_hba.conf"
	chmod 644 "$dir/pg_hba.conf"
	(umask 077 && client cert token db >"$dir/token")
	start_agent primary
	await primary "the database" is_serving primary
	start_agent primary2
}

# record_holder notes which agent runs the database. If none does, the earlier record stays.
record_holder() {
	local name
	for name in primary primary2; do
		if alive "$name" && has_role holder "$name" >/dev/null 2>&1; then
			echo "$name" >"$dir/holder"
		fi
	done
}

# resume_database starts the last holder first. The other agent would take over, which empties unlogged tables.
resume_database() {
	local holder=primary spare=primary2
	if grep -qsx primary2 "$dir/holder"; then
		holder=primary2 spare=primary
	fi
	start_agent "$holder"
	await "$holder" "the database" is_serving "$holder"
	start_agent "$spare"
}

move() {
	local name old=primary new=primary2
	is_running || fail "the cluster in $dir is stopped; continue it with: $0 start"
	has_limit || fail "only a primary with a limit can move; delete this cluster with \"$0 stop\", and run: $0 start --disk 256MB"
	(($(running_nodes) >= 2)) || fail "a move needs at least two running nodes; start another with: $0 restart NODE"
	use_postgres "$(cat "$dir/programs")"
	for name in primary primary2; do
		alive "$name" || start_agent "$name"
	done
	if has_role holder primary2 >/dev/null; then
		old=primary2 new=primary
	fi
	terminate pgbench TERM
	terminate "$old" TERM
	await "$new" "the spare to take over" is_serving "$new"
	record_holder
	start_agent "$old"
	start_pgbench
	echo "the primary runs in $agents/$new, within $(cat "$dir/limit")"
	echo "connect with: psql '$(url)'"
}

# remove_mounts unmounts what a killed agent has left.
remove_mounts() {
	local data
	for data in "$agents"/primary*/data-*.everpage; do
		umount -l "${data%.everpage}" 2>/dev/null || fusermount3 -uz "${data%.everpage}" 2>/dev/null || true
	done
}

start_node() {
	launch_node "$1"
	await_node "$1"
}

await_node() { await "$1" "$1 to respond" "$everpage" --server "$(address "$1")" --timeout 2s node list; }

launch_node() {
	local node=$1 role=(--join "$(address node1)")
	if [ "$node" = node1 ]; then
		role=(--shards "$shards" --replicas "$replicas")
	fi
	if has_limit; then
		role+=(--store "file://$dir/store")
	fi
	background "$node" "$everpage" serve --data "$dir/$node" --node "$node" --zone "${node/node/zone}" "${role[@]}" \
		--listen "$(address "$node")" --raft "$(address "$node-raft")" --gossip "$(address "$node-gossip")" \
		--http "$(address "$node-http")" --local-roles postgres=reader:default # for standbys on this machine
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

make_synchronous() {
	sql "ALTER SYSTEM SET synchronous_standby_names = 'ANY 2 (node1, node2, node3)'"
	sql 'SELECT pg_reload_conf()' >/dev/null
}

# is_running reports whether any server of the cluster is running.
is_running() {
	local name
	for name in primary primary2 "${nodes[@]}" console; do
		if alive "$name"; then
			return 0
		fi
	done
	return 1
}

# resume starts an existing cluster, however it was stopped. Only "stop" deletes one.
resume() {
	local name number
	[ -e "$dir/created" ] || fail "the cluster in $dir is incomplete, or from an earlier release; delete it with: $0 stop"
	! is_running || fail "a cluster is already running in $dir; to start it again, first run: $0 stop --keep"
	[ -z "$1" ] || [ "$1" = "$(cat "$dir/limit")" ] || fail "the cluster in $dir was made with another --disk; continue it with \"$0 start\", or delete it with: $0 stop"
	while read -r name number; do
		! port_in_use "$number" || fail "port $number of $name is in use"
	done <"$dir/ports"
	remove_mounts
	use_postgres "$(cat "$dir/programs")"
	say "The cluster in $dir"
	for name in "${nodes[@]}"; do
		launch_node "$name"
	done
	for name in "${nodes[@]}"; do
		await_node "$name"
	done
	if has_limit; then
		resume_database
	else
		start_plain_primary
	fi
	introduce
}

start() {
	local limit=${1:-} name programs preferred=5430
	command -v "$everpage" >/dev/null || fail "$everpage was not found: run make build"
	if exists; then
		resume "$limit"
		return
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

	say "Three nodes at $(servers), with each page on two of them"
	for name in "${nodes[@]}"; do
		start_node "$name"
	done

	if has_limit; then
		take_port primary2
		say "A database on the nodes, with a disk of $limit, a spare, and pgbench's tables"
		create_database
		load_tables 40
		quietly backup now
		quietly verify
	else
		say "A PostgreSQL primary from $bin on port $(port primary), with pgbench's tables"
		create_primary
		start_plain_primary
		load_tables 5
		quietly attach "$(url)" --wait
		make_synchronous
	fi
	quietly retention set 1d --yes
	touch "$dir/created"
	introduce
}

# introduce starts the load and the console, and says what to try.
introduce() {
	local lsn
	await node1 "the replicas of all shards" replicated
	client node list

	say "pgbench, whose commits wait for two of the three nodes"
	lsn=$(sql 'SELECT pg_current_wal_flush_lsn()')
	start_pgbench
	echo "pgbench began at LSN $lsn"

	say "The beginning of a page as it was at that LSN, from a node that stores it"
	client page get pgbench_branches 0 --lsn "$lsn" --route | sed -n 1,8p

	say "The console"
	console
	trap - EXIT
	cat <<END

Connect to the database, which has $(sql 'SELECT pg_size_pretty(pg_database_size(current_database()))')$(! has_limit || echo ", on a disk of $(cat "$dir/limit")"):
  psql '$(url)'
Kill the node that answered, and read the page again:
  $0 kill NODE
  $everpage page get pgbench_branches 0 --lsn $lsn --route --server $(servers)
  $0 restart NODE
So that commands such as status, doctor and changes reach these nodes, whichever is down:
  export EVERPAGE_SERVER=$(servers)
For a new link to the console:
  $0 console
To stop everything and delete the database (--keep keeps it for the next start):
  $0 stop
END
}

status() {
	local name
	for name in primary $(! has_limit || echo primary2) "${nodes[@]}" pgbench console; do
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
	if ! exists; then
		echo "there is no cluster in $dir"
		return
	fi
	stop_processes
	rm -rf "$dir" "$agents"
	echo "stopped the cluster, and deleted $dir"
}

stop_processes() {
	local name
	terminate console TERM
	remove_clones
	terminate pgbench TERM
	if has_limit; then
		for name in "${nodes[@]}"; do # a server that waits for a page cannot exit
			alive "$name" || ! { alive primary || alive primary2; } || (start_node "$name") || true
		done
		record_holder
		for name in primary primary2; do
			! has_role spare "$name" >/dev/null 2>&1 || terminate "$name" TERM # first, so that it does not take over
		done
		terminate primary TERM
		terminate primary2 TERM
		remove_mounts
	else
		terminate primary QUIT
	fi
	for name in "${nodes[@]}"; do
		terminate "$name" TERM
	done
}

case $* in
start | stop)
	"$1"
	;;
"stop --keep")
	require_cluster
	stop_processes
	echo "stopped the cluster; continue it with: $0 start"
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
