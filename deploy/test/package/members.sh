# members.sh: functions for tests of Patroni. Set $settings to the section "postgresql" of its dynamic configuration.
. "$(dirname "${BASH_SOURCE[0]}")/machine.sh"
rebootable=yes patience=90

journal() {
	for unit in 'everpage*' patroni@p{1,2,3}; do inside journalctl --no-pager -u "$unit" | grep -v "no action" | tail -n 40; done
	inside sh -c 'tail /var/lib/postgresql/.local/state/everpage/clones/*/*.log'
	inside everpage status
	inside everpage doctor
}

prepare_machine() {
	step "build"
	EVERPAGE_DIST=$work deploy/package/build.sh >/dev/null
	bash deploy/test/e2e/fuse.sh
	boot
	inside sh -c "dpkg --install /packages/everpage_*.deb" >"$work/dpkg" 2>&1 || fail "$(cat "$work/dpkg")"
}

# member N TAGS [FLAGS] starts a member of Patroni's cluster, configured as docs/reference/restores.md#patroni describes.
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
    ignore_slots: [{name: everpage_main_node1, type: physical}, {name: everpage_main_hold, type: physical}]
    postgresql: {$settings}
  initdb: [{encoding: UTF8}, data-checksums, {wal-segsize: "${segment_mb:-16}"}]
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

# start_leader [FLAGS] starts the first member on a new database, and attaches it. FLAGS apply if it is created again.
start_leader() {
	step "start Patroni"
	inside sh -e <<'END'
everpage cert issue patroni --role reader --out /etc/patroni/everpage.pem >/dev/null
chown postgres /etc/patroni/everpage.pem
echo '{server: "127.0.0.1:5430", tls-cert: /etc/patroni/everpage.pem}' >/etc/patroni/everpage.yaml
systemctl enable --quiet --now etcd
END
	member 1 "" "${1:-}"

	step "attach"
	inside sh -c "umask 077 && echo PGPASSWORD=secret >/etc/default/everpage"
	inside systemctl restart everpage
	inside everpage attach "host=127.0.0.1,127.0.0.1 port=5441,5442 user=postgres dbname=postgres target_session_attrs=read-write" --wait --quiet
	at 1 "create table t as select i from generate_series(1, 1000) i"
	follows 1
}
