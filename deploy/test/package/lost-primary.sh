#!/usr/bin/env bash
# lost-primary.sh   replace a lost primary with a mount under Debian's units, kill the mount, and reboot.
#                   Then do the same to a primary on a small disk. EVERPAGE_BINARY names a program that is already built.
set -euo pipefail
. "$(dirname "$0")/machine.sh"
rebootable=yes patience=120 limit_mb=192
. deploy/test/package/eviction.sh
data=/var/lib/postgresql/15/main
journal() { inside journalctl --no-pager -n 60 -u 'everpage-clones' -u 'postgresql*'; }
has_rows() { [ "$(sql "select count(*) from t")" = "$1" ]; }
crash_recoveries() { inside grep -c 'not properly shut down' /var/log/postgresql/postgresql-15-main.log || true; }
has_crashed() { [ "$(crash_recoveries)" -ge "$1" ]; }

# replace_primary deletes the server with its configuration, and follows docs/reference/restores.md#the-primary-is-lost.
replace_primary() {
	inside sh -e >"$work/restore" 2>&1 <<END || fail "$(cat "$work/restore")"
pg_ctlcluster 15 main stop
pg_dropcluster 15 main
systemctl enable --now everpage-clones
everpage restore $data --in-place --mount
pg_createcluster 15 main --port 5432 --start
install -D -m 644 /usr/share/doc/everpage/deploy/systemd/postgresql-mount.conf /etc/systemd/system/postgresql@15-main.service.d/everpage.conf
systemctl daemon-reload
END
	inside mountpoint -q $data || fail "$data is not mounted"
	sql "insert into t values (0)"
}

kill_mount() {
	inside sh -e <<'END'
kill -KILL "$(cat /var/lib/everpage-clones/restore-*/processes.json | python3 -c 'import json, sys; print(json.load(sys.stdin)["mount"]["pid"])')"
END
}

step "build"
EVERPAGE_DIST=$work deploy/package/build.sh >/dev/null
boot
inside sh -c "dpkg --install /packages/everpage_*.deb" >"$work/dpkg" 2>&1 || fail "$(cat "$work/dpkg")"

step "follow a synchronous primary"
inside systemctl enable --quiet --now postgresql
sql "create role replicator superuser login replication password 'secret'" -c "create table t as select generate_series(1, 1000) i"
sql "alter system set synchronous_standby_names = node1" -c "select pg_reload_conf()" >/dev/null
inside everpage attach "host=127.0.0.1 user=replicator password=secret dbname=postgres" --wait --quiet

step "replace it, and reboot"
replace_primary
restart_machine
eventually has_rows 1001
expect "crash recoveries" 0 "$(crash_recoveries)"
inside pg_ctlcluster 15 main stop
eventually inside everpage restore $data --unmount
inside pg_ctlcluster 15 main start

step "replace it again, and kill the mount"
replace_primary
kill_mount
eventually has_rows 1002
sql "insert into t values (0)"

step "move it to a small disk, as in docs/reference/restores.md"
add_store
for setting in "max_wal_size = '32MB'" "min_wal_size = '32MB'" "wal_keep_size = 0" "max_slot_wal_keep_size = '512MB'"; do
	sql "alter system set $setting"
done
sql "select pg_reload_conf()" >/dev/null
eventually inside everpage backup now
inside everpage restore /srv/copy >/dev/null # so that the node captures these settings now
inside systemctl stop postgresql@15-main
eventually inside everpage restore $data --unmount
inside mv $data $data.old
inside everpage restore $data --in-place --take-over --mount --disk ${limit_mb}MB >"$work/restore" 2>&1 || fail "$(cat "$work/restore")"
inside pg_ctlcluster 15 main start

step "evict pages, and reboot"
sql "$create_wide" -c checkpoint
eventually is_small $data
crashes=$(crash_recoveries)
restart_machine
eventually has_rows 1003
expect "crash recoveries" "$crashes" "$(crash_recoveries)"
expect "intact rows" "$wide_rows" "$(sql "$(count_wide 0)")"

step "evict pages, and kill the mount"
sql "$rewrite_wide"
kill_mount
eventually has_crashed $((crashes + 1))
eventually has_rows 1003
expect "intact rows" "$wide_rows" "$(sql "$(count_wide 1)")"
sql "insert into t values (0)" -c checkpoint
eventually is_small $data
eventually mounts_are_healthy
step "done"
