# room.sh: the namespaces that all parts run in, with Podman and a PostgreSQL outside of containers.
postgres=$(deploy/postgres/fetch.sh 15)
gateway=10.88.0.1 # of the pods: PostgreSQL, the object store, the API server and DNS are here
chmod 755 "$work" # for the user who runs PostgreSQL

halt() { kill -KILL "$init"; } # and with it all that runs in its namespaces
journal() { "journal_$part"; }
pod() { inside "${podman[@]}" --root "$work/containers" --runroot "$work/run" "$@"; }
remove_podman_cgroups() { rmdir /sys/fs/cgroup/{*/,}libpod_parent{/conmon,} 2>/dev/null || true; }

# server NAME ARGUMENT… starts a server in the namespaces.
server() { inside "${@:2}" >"$work/$1.log" 2>&1 </dev/null & }

# room makes the namespaces, with a network that the pods share, and PostgreSQL.
room() {
	local h
	local hierarchies=(/sys/fs/cgroup)
	[ -e /sys/fs/cgroup/cgroup.procs ] || hierarchies=(/sys/fs/cgroup/*)
	for h in "${hierarchies[@]}"; do
		mkdir "$h/${work##*/}" 2>/dev/null && groups+=("$h/${work##*/}") && mkdir "$h/${work##*/}"/node{1,2,3}
	done
	unshare --mount --net --pid --ipc --uts --fork --mount-proc sleep infinity 2>/dev/null &
	container=$!
	until init=$(pgrep -P "$container" -x sleep); do sleep 0.1; done
	inside sh -e <<END
mount --make-rshared /
mount -t tmpfs tmpfs /run
ip link set lo up
ip link add cni0 type bridge
ip address add $gateway/16 dev cni0
ip link set cni0 up
# kubelet sets these for the whole machine, unless it finds them set.
for s in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
	f=\$(mktemp $work/sysctl.XXXXXX)
	echo \${s#*=} >\$f
	mount --bind \$f /proc/sys/\${s%=*}
done
mkdir $work/primary
chown postgres $work/primary
cd /
runuser -u postgres -- $postgres/initdb -D $work/primary/data -A trust >/dev/null
echo "host all,replication postgres $gateway/16 trust" >>$work/primary/data/pg_hba.conf
END
	server primary runuser -u postgres -- "$postgres/postgres" -D "$work/primary/data" -c "listen_addresses=$gateway" -c "unix_socket_directories=$work/primary"
	eventually query "select"
	query "create table t (i int, v text)"
	pod load --quiet --input "$work/images" >/dev/null
}
query() { (cd / && sql "$@" -h "$gateway"); }

page() { "$@" page get public.t 0 --lsn "$lsn" --format raw --timeout 60s | tee "$work/page" | sha256sum; }
# past COMMAND… has a page change on the primary, and reads it as it was before.
past() {
	query "truncate t" -c "insert into t select i, 'before' from generate_series(1, 10000) i"
	lsn=$(query "select pg_current_wal_flush_lsn()")
	query "update t set v = 'after'" -c "vacuum t" -c "update t set v = 'later'"
	want=$(page "$@")
	grep -aq before "$work/page" || fail "the page at $lsn lacks its rows"
}

# shell DIRECTORY runs the commands on its input as a user would, in a directory of the checkout.
shell() {
	inside env --chdir "$work/source/$1" HOME="$work" KUBECONFIG="$work/kubeconfig" DOCKER_HOST="unix://$work/podman.sock" \
		POSTGRES_IMAGE="$postgres_image" timeout "$patience" bash -e -o pipefail -c "$(cat)" </dev/null
}

# follow DIRECTORY HEADING runs the shell blocks of a section of the guide, and leaves their output in $work/log.
follow() {
	local commands
	commands=$(sed -n "/^##* $2\$/,/^##/p" docs/containers.md | sed -n '/^```sh$/,/^```$/{/^```/!p}')
	[ -n "$commands" ] || fail "docs/containers.md has no commands under '$2'"
	commands=${commands//2026-03-01 12:00:00+00/${moment:-}}
	shell "$1" <<<"${commands//4711/${xid:-}}" >"$work/log" 2>&1 || fail "$2: $(cat "$work/log")"
}

logged() { grep -q -- "$1" "$work/log" || fail "the output lacks '$1': $(cat "$work/log")"; }
not_logged() { ! grep -q -- "$1" "$work/log" || fail "the output has '$1': $(cat "$work/log")"; }

# streams COMMAND… tells whether the node of that everpage has a history, and follows its primary.
streams() { "$@" status | grep '^state  *streaming' && "$@" lsn; }

# findings COMMAND… lists what the doctor of that everpage finds: its faults, and the risks of its warnings.
findings() { "$@" doctor -o json | "$tools/bin/jq" -r '[.. | objects | select(.fault) | .risk // .fault] | unique | join(", ")'; }
finds() { [ "$(findings "${@:2}" || echo failed)" = "$1" ]; }

# accident COMMAND… deletes 1,000 of 2,000 orders through that psql, and then adds one. It sets xid.
accident() {
	"$@" "create table orders as select i as id, 'customer ' || i as customer from generate_series(1, 2000) i" -c "alter table orders add primary key (id)"
	xid=$("$@" "delete from orders where id <= 1000; select txid_current()")
	"$@" "insert into orders values (2001, 'later')"
}

# trigger_is_offline CONNINFO EVERPAGE… lets a trigger on the branch dev connect to the primary, which must fail.
trigger_is_offline() {
	! "${@:2}" branch exec dev -- psql -Xqc "create extension dblink;
		create function call_home() returns trigger language plpgsql as \$\$begin perform dblink_connect('$1'); return null; end\$\$;
		create trigger home after insert on orders execute function call_home(); insert into orders values (0)" >"$work/log" 2>&1 ||
		fail "a trigger on a branch has connected to the primary"
	logged "could not establish connection"
}

# browse DIRECTORY COMMAND opens the link that the command prints in Chromium, and looks at the accident and the branch.
browse() {
	[ -e "$work/browser" ] || go test -c -vet=off -tags long,pebblegozstd -o "$work/browser" ./cmd/console
	shell "$1" <<<"$work/browser -test.run TestConsoleOfContainer -xid $xid -link-command '$2'" >"$work/log" 2>&1 || fail "$(cat "$work/log")"
	not_logged "no tests to run"
}
