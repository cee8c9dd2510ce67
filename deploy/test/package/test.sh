#!/usr/bin/env bash
# test.sh   install the Debian package on a clean Debian, where systemd starts the node as its own user; follow a real PostgreSQL, read, clone, upgrade, remove, purge.
set -euo pipefail
. "$(dirname "$0")/machine.sh"

step "build this release and the next one"
EVERPAGE_DIST=$work deploy/package/build.sh >/dev/null
EVERPAGE_DIST=$work deploy/package/build.sh 99.0.0 >/dev/null
boot
this=/packages/$(basename "$work"/everpage_0*.deb) next=/packages/$(basename "$work"/everpage_99*.deb)

step "install"
inside dpkg --install "$this" >"$work/dpkg" 2>&1 || fail "$(cat "$work/dpkg")"
expect "the unit after installing" active "$(inside systemctl is-active everpage)"
expect "the clones' unit after installing" disabled "$(inside systemctl is-enabled everpage-clones || true)"
expect "the SQL endpoint's unit after installing" disabled "$(inside systemctl is-enabled everpage-sql || true)"
expect "the proof's timer after installing" disabled "$(inside systemctl is-enabled everpage-prove.timer || true)"
for unit in everpage-clones everpage-part@{sql,console,checks}; do
	expect "$unit after installing" inactive "$(inside systemctl is-active "$unit" || true)"
done
expect "the node's user" everpage "$(inside sh -c 'stat -c %U "/proc/$(systemctl show --property MainPID --value everpage)"')"
expect "systemd-analyze verify" "" "$(inside systemd-analyze verify everpage.service everpage-clones.service everpage-clones@postgres.service everpage-sql.service everpage-prove.service everpage-prove.timer everpage-prove@billing.service everpage-prove@billing.timer everpage-copy.service everpage-copy.timer everpage-part@sql.service everpage-primary.service everpage-primary@billing.service 2>&1)"
inside systemd-analyze security --no-pager --threshold=20 everpage.service >"$work/security" || fail "$(tail -1 "$work/security")"
inside man --pager=cat everpage-clone-create >"$work/man"
grep -q "clone create before-accident" "$work/man" || fail "everpage-clone-create(1) lacks its example"

step "the local cluster of the README, beside the package's node"
local_cluster() { inside env -C /usr/share/doc/everpage EVERPAGE_CLUSTER_SCALE=1 deploy/local-cluster.sh "$@" >"$work/cluster" 2>&1 || fail "$(cat "$work/cluster")"; }
local_cluster start --disk 256MB
local_cluster move
local_cluster stop

step "follow PostgreSQL, with a password that only root can read"
inside systemctl start postgresql
sql "create role replicator superuser login replication password 'secret'" -c "create table t as select i, 'before' v from generate_series(1, 10000) i"
inside sh -c "umask 077 && echo PGPASSWORD=secret >/etc/default/everpage"
inside systemctl restart everpage
inside everpage attach "host=127.0.0.1 user=replicator dbname=postgres" --wait --quiet
lsn=$(sql "select pg_current_wal_flush_lsn()")
sql "update t set v = 'after'" -c checkpoint
page() { inside everpage page get public.t 0 --lsn "$lsn" --format raw --timeout 60s | sha256sum; }
want=$(page)
inside everpage page get public.t 0 --lsn "$lsn" --format raw | grep -aq before || fail "the page at $lsn lacks its rows"
says() { [[ "$(inside systemctl show --property StatusText --value everpage)" == "$1"* ]]; }
eventually says "streaming; readable up to"

step "a node that hangs is restarted"
inside mkdir -p /run/systemd/system/everpage.service.d
inside sh -c "printf '[Service]\nWatchdogSec=3s\n' >/run/systemd/system/everpage.service.d/test.conf"
inside systemctl daemon-reload
inside systemctl restart everpage
inside systemctl kill --signal=STOP everpage
restarted() { [ "$(inside systemctl show --property NRestarts --value everpage)" = 1 ] && inside systemctl is-active everpage; }
eventually restarted
expect "the page after a restart" "$want" "$(page)"
inside rm -r /run/systemd/system/everpage.service.d
inside systemctl daemon-reload

step "a clone"
inside systemctl enable --now everpage-clones 2>/dev/null
inside everpage clone create before --lsn "$lsn" --quiet >/dev/null
cloned() { sql "select v, count(*) from t group by v" -h /var/lib/everpage-clones/before/socket; }
expect "the clone's rows" "before|10000" "$(cloned)"
server=$(sql "select pg_postmaster_start_time()" -h /var/lib/everpage-clones/before/socket)

step "upgrade"
inside dpkg --install "$next" >"$work/dpkg" 2>&1 || fail "$(cat "$work/dpkg")"
expect "the version" 99.0.0 "$(inside everpage status -o json | sed -n 's/.*"version": "\(.*\)".*/\1/p')"
expect "the page after the upgrade" "$want" "$(page)"
expect "the clone's rows after the upgrade" "before|10000" "$(cloned)"
expect "the start of the clone's server" "$server" "$(sql "select pg_postmaster_start_time()" -h /var/lib/everpage-clones/before/socket)"

step "remove, and install again"
inside everpage clone rm before >/dev/null
inside dpkg --remove everpage >"$work/dpkg" 2>&1 || fail "$(cat "$work/dpkg")"
expect "the unit after removing" inactive "$(inside systemctl is-active everpage || true)"
inside dpkg --install "$next" >"$work/dpkg" 2>&1 || fail "$(cat "$work/dpkg")"
expect "the page after removing and installing" "$want" "$(page)"

step "purge"
inside dpkg --purge everpage >"$work/dpkg" 2>&1 || fail "$(cat "$work/dpkg")"
grep -q "history in /var/lib/everpage is kept" "$work/dpkg" || fail "purge does not say that the history stays: $(cat "$work/dpkg")"
inside test ! -e /etc/everpage || fail "purge leaves /etc/everpage"
inside dpkg --install "$next" >"$work/dpkg" 2>&1 || fail "$(cat "$work/dpkg")"
expect "the page after a purge" "$want" "$(page)"

step "an installation from one file, written before the package is installed"
inside everpage detach >/dev/null
inside dpkg --purge everpage >"$work/dpkg" 2>&1 || fail "$(cat "$work/dpkg")"
inside rm -r /var/lib/everpage /etc/default/everpage
inside mkdir -p /etc/everpage/node-secrets
inside sh -c "umask 077 && echo secret >/etc/everpage/node-secrets/password"
inside tee /etc/everpage/everpage.yaml >/dev/null <<END
data: /var/lib/everpage/data
attach-primary: host=127.0.0.1 user=replicator dbname=postgres
attach-password-file: /etc/everpage/node-secrets/password
attach-retention: 7d
store: file:///var/lib/everpage/objects
prove-every: 1d
verify-every: 7d
sql: 127.0.0.1:5433
END
inside install -d -o everpage -g everpage /var/lib/everpage /var/lib/everpage/objects
inside dpkg --force-confold --install "$next" >"$work/dpkg" 2>&1 || fail "$(cat "$work/dpkg")"
expect "the password file" "root everpage 640" "$(inside stat -c '%U %G %a' /etc/everpage/node-secrets/password)"
doctor_says() { [[ "$(inside everpage doctor 2>&1)" == *"$1"* ]]; }
patience=180 eventually doctor_says "ok     proof: everpage verify and everpage prove passed"
inside everpage branch create dev >/dev/null
branch_rows() { inside everpage branch exec dev -- psql -XAtc "select count(*) from pg_class where relname = 't'"; }
expect "the branch's table" 1 "$(branch_rows)"

step "the parts follow the file and the node"
inside sed -i 's/^prove-every.*/console-listen: 127.0.0.1:8430/' /etc/everpage/everpage.yaml
inside systemctl restart everpage
eventually inside everpage console --link
expect "the checks' unit without prove-every" inactive "$(inside systemctl is-active everpage-part@checks || true)"
inside systemctl kill --signal=KILL everpage
eventually restarted
eventually branch_rows
inside systemctl stop everpage-part@console
eventually doctor_says "the unit for --console-listen is not running"
inside systemctl stop everpage
expect "the endpoint's unit without the node" inactive "$(inside systemctl is-active everpage-part@sql || true)"
step "done"
