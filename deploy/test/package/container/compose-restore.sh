# compose-restore.sh: the service "restore" of deploy/compose brings a lost database back, and keeps what was in its volume.
composed() { compose "$@" >"$work/log" 2>&1 || fail "docker compose $*: $(cat "$work/log")"; }
refused() { ! compose "$@" >"$work/log" 2>&1 || fail "docker compose $* succeeded: $(cat "$work/log")"; }
orders_digest() { shop "select count(*), md5(string_agg(orders::text, ',' order by id)) from orders"; }
is_synchronous() { [ "$(shop "select sync_state from pg_stat_replication")" = sync ]; }
kept_directory() { sed -n 's/^note: the former files are kept in \([^;]*\);.*/\1/p' "$work/log"; }

lose_volume() {
	composed kill db
	composed rm --force db
	pod volume rm everpage_db >/dev/null
}

# advises_restore tells whether doctor names the Compose command, and no attach before it.
advises_restore() {
	local cure
	cure=$(service doctor -o json | "$tools/bin/jq" -r '[.. | objects | select(.check == "primary" and .cure) | .cure][0]') || true
	[[ ${cure%%everpage attach*} == *"docker compose stop db && docker compose run --rm restore"* ]]
}

# is_followed ID adds an order, and waits until the node has that transaction.
is_followed() {
	local added
	added=$(shop "insert into orders values ($1, 'after a restore'); select txid_current()")
	eventually streams service
	eventually service changes --xid "$added"
}

restore_volume() {
	local want empty damaged removal
	step "lose the database's volume"
	shop "alter system set synchronous_standby_names = node1" -c "select pg_reload_conf()" >/dev/null
	eventually is_synchronous
	shop "insert into orders select i, 'acknowledged' from generate_series(3001, 50000) i"
	want=$(orders_digest)
	lose_volume

	step "no empty server starts after a failed restore"
	refused run --rm restore --time 2001-01-01
	refused run --rm db
	logged "exists but is not empty"
	pod volume rm everpage_db >/dev/null

	step "an empty server takes the primary's place"
	composed up --wait
	expect "the tables of the empty server" 0 "$(shop "select count(*) from pg_stat_user_tables")"
	eventually advises_restore
	refused run --rm restore
	logged "a server is running on /var/lib/postgresql/pgdata; stop it first: docker compose stop db"

	step "restore the volume by the guide"
	follow deploy/compose "Restore the database"
	logged "docker compose up --wait db"
	empty=$(kept_directory)
	expect "the orders after the restore" "$want" "$(orders_digest)"
	is_followed 50001
	service cluster forget-server db:5432 >"$work/log" 2>&1 || logged "no slots remain" # Podman gives db a new address
	eventually service doctor

	step "go back to a time, after the server was killed"
	want=$(orders_digest)
	moment=$(shop "select now()")
	shop "delete from orders"
	composed kill db
	follow deploy/compose "Go back to a time"
	damaged=$(kept_directory)
	removal=$(sed -n 's/.*once you no longer need them, run: //p' "$work/log")
	expect "the orders at $moment" "$want" "$(orders_digest)"
	is_followed 50002

	step "both restores have kept what was there"
	pod exec everpage-db-1 test -e "$empty/global/pg_control" -a ! -e "$empty/postmaster.pid" || fail "'$empty' is not the empty server"
	pod exec everpage-db-1 test -e "$damaged/global/pg_control" -a -e "$damaged/postmaster.pid" || fail "'$damaged' is not the killed server"
	shell deploy/compose <<<"$removal" >"$work/log" 2>&1 || fail "$removal: $(cat "$work/log")"
	pod exec everpage-db-1 test -e "$empty" -a ! -e "$damaged" || fail "'$removal' has not removed just $damaged"

	step "restore a volume that is the data directory itself, as with the images up to 17"
	local data=/var/lib/postgresql/data
	local layout=(run --rm --volume "everpage_old:$data" --env "PGDATA=$data")
	composed "${layout[@]}" --user root --entrypoint install restore -d -o postgres -m 1777 "$data"
	composed "${layout[@]}" restore
	composed "${layout[@]}" restore
	damaged=$(kept_directory)
	composed "${layout[@]}" --entrypoint sh restore -c "echo 'select max(id) from orders' | postgres --single shop && ls $damaged/global/pg_control"
	logged 'max = "50002"'
}
