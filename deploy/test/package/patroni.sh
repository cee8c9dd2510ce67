#!/usr/bin/env bash
# patroni.sh   let Patroni create replicas with "restore --mount", and follow its servers: through a switchover, a reboot,
#              while the node is away, and when the leader dies. EVERPAGE_BINARY names a program that is already built.
set -euo pipefail
. "$(dirname "$0")/machine.sh"
rebootable=yes patience=90
journal() { for unit in 'everpage*' patroni@p{1,2,3}; do inside journalctl --no-pager -u "$unit" | grep -v "no action" | tail -n 40; done; }

step "build"
EVERPAGE_DIST=$work deploy/package/build.sh >/dev/null
bash deploy/test/e2e/fuse.sh
boot
inside sh -c "dpkg --install /packages/everpage_*.deb" >"$work/dpkg" 2>&1 || fail "$(cat "$work/dpkg")"

# member N TAGS [FLAGS] starts a member of Patroni's cluster, configured as docs/reference/replicas.md describes.
member() {
	local i=$1
	inside sh -c "cat >/etc/patroni/p$i.yml" <<END
scope: test
name: p$i
tags: {$2}
restapi: {listen: "127.0.0.1:800$i", connect_address: "127.0.0.1:800$i"}
etcd3: {host: "127.0.0.1:2379"}
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 5
    # Without this Patroni drops the slot of a node that is away.
    ignore_slots: [{name: everpage_main_node1, type: physical}]
    postgresql: {use_pg_rewind: true, parameters: {max_wal_size: 96MB}}
  initdb: [{encoding: UTF8}, data-checksums]
postgresql:
  listen: 127.0.0.1:544$i
  connect_address: 127.0.0.1:544$i
  data_dir: /var/lib/postgresql/p$i
  bin_dir: /usr/lib/postgresql/15/bin
  parameters: {unix_socket_directories: /tmp}
  create_replica_methods: [everpage]
  everpage:
    command: everpage restore /var/lib/postgresql/p$i --standby --mount ${3:-} --config /etc/patroni/everpage.yaml
    no_params: true
  recovery_conf:
    restore_command: everpage wal fetch %f "%p" --config /etc/patroni/everpage.yaml
  authentication:
    superuser: {username: postgres, password: secret}
    replication: {username: replicator, password: secret}
  pg_hba: [local all all trust, host all all 127.0.0.1/32 scram-sha-256, host replication all 127.0.0.1/32 scram-sha-256]
END
	local drop_in=/etc/systemd/system/patroni@p$i.service.d/everpage.conf
	inside install -D -m 644 /usr/share/doc/everpage/deploy/systemd/patroni-mount.conf "$drop_in"
	inside sed -i "s|15/main|p$i|" "$drop_in"
	inside systemctl enable --quiet --now "patroni@p$i"
	eventually at "$i" select
}
as_postgres() { inside runuser -u postgres -- "$@"; }
control() { inside patronictl -c /etc/patroni/p1.yml "$@" >"$work/control" 2>&1 || fail "$(cat "$work/control")"; }
at() { sql "$2" -h /tmp -p "544$1"; }
leads() { [ "$(at "$1" "select pg_is_in_recovery()")" = f ]; }
equals() { [ "$(at "$1" "select count(*), sum(i) from t")" = "$(at "$2" "select count(*), sum(i) from t" || echo down)" ]; }
directory_is() { as_postgres everpage restore "/var/lib/postgresql/p$1" --remount -o json | grep "\"state\": \"$2\"" >/dev/null; }
created() { [ "$(inside journalctl --unit "patroni@p$1" | grep -c 'replica has been created using everpage')" = "$2" ]; }

# replicates N LEADER checks that a new commit reaches a replica.
replicates() {
	at "$2" "insert into t values (0)"
	eventually equals "$1" "$2"
}

# follows LEADER checks that a clone of now has all that the leader has, and that there was no second base backup.
follows() {
	local lsn
	lsn=$(at "$1" "select pg_current_wal_flush_lsn()")
	eventually inside everpage clone create now --lsn "$lsn" --quiet
	expect "rows in a clone of now" "$(at "$1" "select count(*), sum(i) from t")" "$(sql "select count(*), sum(i) from t" -h /var/lib/everpage-clones/now/socket)"
	inside everpage clone rm now >/dev/null
	expect "base backups" 1 "$(inside journalctl --unit everpage | grep -c 'msg="starting base backup" ')"
}

step "the supervisor's service replaces one that a command has started"
as_postgres everpage clone list >/dev/null
inside systemctl start everpage-clones@postgres

step "start Patroni"
inside sh -e <<'END'
everpage cert issue patroni --role reader --out /etc/patroni/everpage.pem >/dev/null
chown postgres /etc/patroni/everpage.pem
echo '{server: "127.0.0.1:5430", tls-cert: /etc/patroni/everpage.pem}' >/etc/patroni/everpage.yaml
systemctl enable --quiet --now etcd
END
member 1 ""

step "attach"
inside sh -c "umask 077 && echo PGPASSWORD=secret >/etc/default/everpage"
inside systemctl restart everpage
inside everpage attach "host=127.0.0.1,127.0.0.1 port=5441,5442 user=postgres dbname=postgres target_session_attrs=read-write" --wait --quiet
at 1 "create table t as select i from generate_series(1, 1000) i"
follows 1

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
