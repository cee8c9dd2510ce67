#!/usr/bin/env bash
# primary.sh   run two databases on one Debian by the package's units for "everpage primary": reload, panic, wrong flags.
set -euo pipefail
. "$(dirname "$0")/machine.sh"

step "build the package"
EVERPAGE_DIST=$work deploy/package/build.sh >/dev/null
boot

step "install"
inside dpkg --install "/packages/$(basename "$work"/everpage_*.deb)" >"$work/dpkg" 2>&1 || fail "$(cat "$work/dpkg")"
expect "the unit after installing" disabled "$(inside systemctl is-enabled everpage-primary || true)"
expect "systemd-analyze verify" "" "$(inside systemd-analyze verify everpage-primary.service everpage-primary@billing-eu.service 2>&1)"
inside cat /usr/share/doc/everpage/deploy/haproxy/haproxy.cfg | cmp - deploy/haproxy/haproxy.cfg
inside install -d -o everpage -g everpage /var/lib/everpage/objects
inside sh -c "echo 'store: file:///var/lib/everpage/objects' >>/etc/everpage/everpage.yaml"
inside systemctl restart everpage

property() { inside systemctl show --property "$2" --value "$1"; }

# create UNIT SUFFIX SOURCE PORT
create() {
	inside sh -c "umask 077 && everpage cert token $3-machines --source $3 >/etc/everpage/primary$2.token"
	inside sh -c "echo 'OPTIONS=--server 127.0.0.1:5430 --disk 256MB --create --advertise 127.0.0.1:$4' >/etc/default/everpage-primary$2"
	inside systemctl enable --now --quiet "$1"
	eventually inside test -L "/var/lib/everpage-primary$2/data"
	eventually sql "create table sources as select '$3'" -p "$4"
}

has_work_mem() { [ "$(sql "show work_mem" -p "$1")" = "$2" ]; }
was_restarted() { [ "$(property "$1" NRestarts)" = 1 ]; }
has_failed() { [ "$(property "$1" ActiveState)" = failed ]; }

# try UNIT SUFFIX SOURCE PORT
try() {
	step "$1: reload"
	local started
	started=$(sql "select pg_postmaster_start_time()" -p "$4")
	sql "alter system set work_mem = '7MB'" -p "$4"
	inside systemctl reload "$1"
	eventually has_work_mem "$4" 7MB
	expect "the start of the server" "$started" "$(sql "select pg_postmaster_start_time()" -p "$4")"

	step "$1: it is restarted after SIGABRT, which ends it as a panic does"
	inside systemctl kill --kill-who=main --signal=ABRT "$1"
	eventually was_restarted "$1"
	eventually sql "table sources" -p "$4"
	expect "the database" "$3" "$(sql "table sources" -p "$4")"

	step "$1: it stays down after a wrong flag"
	inside sed -i 's/--disk/--dusk/' "/etc/default/everpage-primary$2"
	inside systemctl restart "$1" 2>/dev/null && fail "$1 has started"
	eventually has_failed "$1"
	expect "the exit status" 2 "$(property "$1" ExecMainStatus)"
}

step "create two databases"
create everpage-primary "" shop 5432
create everpage-primary@billing-eu -billing-eu billing-eu 5434
try everpage-primary "" shop 5432
try everpage-primary@billing-eu -billing-eu billing-eu 5434
step "done"
