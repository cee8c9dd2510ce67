#!/usr/bin/env bash
# patroni.sh   follow two PostgreSQL servers under Patroni: through a switchover, while the node is away, and when the leader dies.
set -euo pipefail
. "$(dirname "$0")/machine.sh"

step "build"
EVERPAGE_DIST=$work deploy/package/build.sh >/dev/null
boot
inside sh -c "dpkg --install /packages/everpage_*.deb" >"$work/dpkg" 2>&1 || fail "$(cat "$work/dpkg")"

step "start Patroni"
inside systemctl start etcd
for i in 1 2; do
	inside sh -c "cat >/etc/patroni/p$i.yml" <<END
scope: test
name: p$i
restapi: {listen: "127.0.0.1:800$i", connect_address: "127.0.0.1:800$i"}
etcd3: {host: "127.0.0.1:2379"}
bootstrap:
  dcs:
    ttl: 20
    loop_wait: 2
    retry_timeout: 5
    # Without this Patroni drops the slot of a node that is away.
    ignore_slots: [{name: everpage_main_node1, type: physical}]
    postgresql: {use_pg_rewind: true}
  initdb: [{encoding: UTF8}, data-checksums]
postgresql:
  listen: 127.0.0.1:544$i
  connect_address: 127.0.0.1:544$i
  data_dir: /var/lib/postgresql/p$i
  bin_dir: /usr/lib/postgresql/15/bin
  parameters: {unix_socket_directories: /tmp}
  authentication:
    superuser: {username: postgres, password: secret}
    replication: {username: replicator, password: secret}
  pg_hba: [local all all trust, host all all 127.0.0.1/32 scram-sha-256, host replication all 127.0.0.1/32 scram-sha-256]
END
	inside systemd-run --quiet --unit="p$i" --uid=postgres --property=KillMode=mixed patroni "/etc/patroni/p$i.yml"
	eventually inside sh -c "runuser -u postgres -- pg_isready -q -h /tmp -p 544$i"
done
at() { sql "$2" -h /tmp -p "544$1"; }
leads() { [ "$(at "$1" "select pg_is_in_recovery()")" = f ]; }

# follows LEADER checks that a clone of now has all that the leader has, and that there was no second base backup.
follows() {
	local lsn
	lsn=$(at "$1" "select pg_current_wal_flush_lsn()")
	eventually inside everpage clone create now --lsn "$lsn" --quiet
	expect "rows in a clone of now" "$(at "$1" "select count(*), sum(i) from t")" "$(sql "select count(*), sum(i) from t" -h /var/lib/everpage-clones/now/socket)"
	inside everpage clone rm now >/dev/null
	expect "base backups" 1 "$(inside journalctl --unit everpage | grep -c 'msg="starting base backup" ')"
}

step "attach"
inside sh -c "umask 077 && echo PGPASSWORD=secret >/etc/default/everpage"
inside systemctl restart everpage
inside everpage attach "host=127.0.0.1,127.0.0.1 port=5441,5442 user=postgres dbname=postgres target_session_attrs=read-write" --wait --quiet
at 1 "create table t as select i from generate_series(1, 1000) i"
follows 1

step "switchover"
inside env PATRONICTL_CONFIG_FILE=/etc/patroni/p1.yml patronictl switchover --master p1 --candidate p2 --force >"$work/switchover" || fail "$(cat "$work/switchover")"
eventually leads 2
at 2 "insert into t select generate_series(1001, 2000)"
follows 2

step "the node is away"
inside systemctl stop everpage
for i in 1 2 3; do at 2 "insert into t select generate_series(1, 100000)" && at 2 "select pg_switch_wal()" >/dev/null && at 2 checkpoint; done
sleep 8 # four times Patroni looks at the slots
expect "the node's slot" everpage_main_node1 "$(at 2 "select slot_name from pg_replication_slots where slot_name like 'everpage%'")"
inside systemctl start everpage
follows 2

step "the leader dies"
inside systemctl kill --kill-who=all --signal=KILL p2
eventually leads 1
at 1 "insert into t select generate_series(2001, 3000)"
follows 1
step "done"
