#!/usr/bin/env bash
# patroni-small.sh   run Patroni on small disks alone: switch over and back, fail over, and create the old leader again.
#                    EVERPAGE_BINARY names a program that is already built.
set -euo pipefail
. "$(dirname "$0")/members.sh"
limit_mb=112 segment_mb=1 patience=180
. deploy/test/package/eviction.sh
settings='use_pg_rewind: false, remove_data_directory_on_diverged_timelines: true,
      parameters: {max_wal_size: 8MB, min_wal_size: 4MB, wal_keep_size: 16MB, max_slot_wal_keep_size: 512MB, shared_buffers: 16MB}'
flags="--disk ${limit_mb}MB --keep-limit"
version=0

# has_evicted N checks that a member has the latest rows of the table wide, within its limit.
has_evicted() {
	at "$1" checkpoint
	eventually is_small "/var/lib/postgresql/p$1"
	expect "intact rows on p$1" "$wide_rows" "$(at "$1" "$(count_wide "$version")")"
}

# rewrite LEADER REPLICA changes every page of that table.
rewrite() {
	expect "the synchronous standby of p$1" node1 "$(at "$1" "show synchronous_standby_names")"
	at "$1" "$rewrite_wide"
	version=$((version + 1))
	has_evicted "$1"
	replicates "$2" "$1"
	has_evicted "$2"
}

# switch_over FROM TO repeats the request while Patroni still takes the candidate to be lagging.
switch_over() {
	eventually inside sh -c "patronictl -c /etc/patroni/p1.yml switchover --master p$1 --candidate p$2 --force | grep -E 'Successfully|status unknown'"
	eventually leads "$2"
	replicates "$1" "$2"
}

prepare_machine
add_store
start_leader "$flags"

step "replace the plain leader with small members"
control edit-config --force --quiet --pg synchronous_standby_names=node1
at 1 checkpoint
inside everpage backup now >/dev/null
member 2 "" "$flags"
replicates 2 1
switch_over 1 2
control reinit test p1 --force
eventually created 1 1
replicates 1 2

step "load more than the limit"
at 2 "$create_wide"
has_evicted 2
replicates 1 2
has_evicted 1

step "switchover"
switch_over 2 1
rewrite 1 2

step "switchover back"
switch_over 1 2
rewrite 2 1
for i in 1 2; do created "$i" 1 || fail "a switchover has created p$i again"; done

step "the leader dies with a commit that it has not sent"
senders=$(at 2 "select string_agg(pid::text, ' ') from pg_stat_replication")
inside sh -c "kill -STOP $senders"
at 2 "set synchronous_commit = local; insert into t values (-1)"
inside systemctl kill --kill-who=all --signal=KILL patroni@p2
eventually leads 1
at 1 "insert into t select generate_series(1001, 2000)"

step "it has diverged, and is created again"
inside systemctl start patroni@p2
eventually created 2 2
replicates 2 1
rewrite 1 2
follows 1
eventually mounts_are_healthy
expect "mounts with a lease" 2 "$(inside everpage status -o json | grep -c '"keeps_limit": true')"
step "done"
