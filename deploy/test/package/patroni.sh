#!/usr/bin/env bash
# patroni.sh   let Patroni create replicas with "restore --mount", and follow its servers: through a switchover, a reboot,
#              while the node is away, and when the leader dies. EVERPAGE_BINARY names a program that is already built.
set -euo pipefail
. "$(dirname "$0")/members.sh"
settings='use_pg_rewind: true, parameters: {max_wal_size: 96MB}'

prepare_machine

step "the supervisor's service replaces one that a command has started"
as_postgres everpage clone list >/dev/null
inside systemctl start everpage-clones@postgres

start_leader

step "Patroni mounts a replica, and a small one"
at 1 checkpoint # a standby cannot start at that of the base backup
member 2 ""
member 3 "nofailover: true, nosync: true" "--disk 512MB"
for i in 2 3; do replicates "$i" 1; done

step "reinit"
for i in 2 3; do
	control reinit test "p$i" --force
	eventually created "$i" 2
	replicates "$i" 1
done
eventually directory_is 2 complete

step "switchover"
control switchover --master p1 --candidate p2 --force
eventually leads 2
at 2 "insert into t select generate_series(1001, 2000)"
follows 2
for i in 1 3; do replicates "$i" 2; done

step "the supervisor restarts, and a mount dies"
started=$(at 2 "select pg_postmaster_start_time()")
inside systemctl restart everpage-clones@postgres
inside sh -e <<'END'
entry=$(dirname "$(grep -l /p3 /var/lib/postgresql/.local/state/everpage/clones/*/clone.json)")
kill -KILL "$(python3 -c 'import json, sys; print(json.load(sys.stdin)["mount"]["pid"])' <"$entry/processes.json")"
END
replicates 3 2
expect "the leader's start" "$started" "$(at 2 "select pg_postmaster_start_time()")"

step "reboot"
inside systemctl disable --quiet --now patroni@p1 # so that p2 leads again
restart_machine
eventually leads 2
inside systemctl start patroni@p1
for i in 1 3; do replicates "$i" 2; done
directory_is 2 ordinary || fail "the complete directory has not become an ordinary one"
directory_is 3 dependent || fail "the small replica is not mounted"
created 3 2 || fail "the small replica was created again"
expect "clean shutdowns" 2 "$(inside journalctl --boot --unit patroni@p2 --unit patroni@p3 | grep -c 'database system was shut down')"
follows 2

step "the node is away"
inside systemctl stop everpage
for i in 1 2 3; do at 2 "insert into t select generate_series(1, 100000)" && at 2 "select pg_switch_wal()" >/dev/null && at 2 checkpoint; done
sleep 8 # four times Patroni looks at the slots
expect "the node's slot" everpage_main_node1 "$(at 2 "select slot_name from pg_replication_slots where slot_name like 'everpage%'")"
inside systemctl start everpage
follows 2

step "the leader dies"
inside systemctl kill --kill-who=all --signal=KILL patroni@p2
eventually leads 1
at 1 "insert into t select generate_series(2001, 3000)"
follows 1
replicates 3 1
step "done"
