# compose.sh: deploy/compose gives a node, undo, branches, the console and restores with default privileges, and the sandbox with more.
compose() { shell deploy/compose <<<"docker compose ${*@Q}"; }
service() { pod exec everpage-everpage-1 everpage "$@"; }
shop() { pod exec everpage-db-1 psql -U postgres -d shop -XAtqc "$@"; }
journal_compose() {
	compose logs --tail 30
	service doctor
}

# engine lets "docker compose" run containers on Podman. Without systemd, nothing else would run their health checks.
engine() {
	mkdir -p "$work/bin"
	printf '#!/bin/sh\nshift\nexec docker-compose "$@"\n' >"$work/bin/docker"
	chmod +x "$work/bin/docker"
	pod system service --time 0 "unix://$work/podman.sock" >"$work/podman.log" 2>&1 </dev/null &
	eventually test -S "$work/podman.sock"
	while [ -S "$work/podman.sock" ]; do
		for id in $(pod ps --quiet --filter health=starting); do pod healthcheck run "$id" || true; done
		sleep 2
	done >/dev/null 2>&1 </dev/null &
}

# reaches_db tells whether a program that a clone's superuser starts can connect to the primary.
reaches_db() {
	local address uri
	address=$(pod inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' everpage-db-1)
	uri=$(service clone create probe -o json 2>"$work/log" | "$tools/bin/jq" -r .uri) || fail "$(cat "$work/log")"
	pod exec everpage-everpage-1 psql "$uri" -XAtq -c "create temp table answer (a text)" \
		-c "copy answer from program 'pg_isready -q -h $address && echo yes || echo no'" -c "table answer"
	service clone rm probe >/dev/null
}

test_compose() {
	step "start the Compose file by the guide"
	engine
	follow deploy/compose "Start the containers"
	follow deploy/compose "Prepare the primary"
	eventually streams service
	expect "the published addresses" 127.0.0.1 "$(pod port everpage-everpage-1 | sed 's/.* //; s/:.*//' | sort -u)"
	pod exec everpage-everpage-1 sh -c 'test ! -e /dev/fuse && ! unshare --net true 2>/dev/null && grep -q "Seccomp:.2" /proc/1/status' ||
		fail "the container has more than default privileges"
	eventually finds no-store service # which includes a proof

	step "an accident, a branch and the console"
	accident shop
	follow deploy/compose "Create a branch"
	local url
	url=$(service branch url dev)
	branch() { inside "$postgres/psql" "$url" -XAtqc "$1"; } # through the published port
	branch "delete from orders where id > 1010"
	follow deploy/compose "Open the console"
	logged "http://127.0.0.1:8430/#token="
	browse deploy/compose "docker compose exec everpage everpage console --link"
	! pod exec --user postgres everpage-everpage-1 everpage console --link >"$work/log" 2>&1 || fail "postgres got a link to the console"
	logged "the console runs as root"

	step "undo the accident"
	follow deploy/compose "Undo an accident"
	not_logged "note: copying all"
	expect "the orders after the undo" 2001 "$(shop "select count(*) from orders")"
	expect "whether a clone reaches the primary" no "$(reaches_db)"
	trigger_is_offline "host=db user=postgres" pod exec everpage-everpage-1 everpage
	pod diff everpage-everpage-1 >"$work/log"
	not_logged PG_VERSION # the awake branch is in a volume
	compose logs everpage >"$work/log"
	logged "without TLS"
	not_logged "#token="
	not_logged "$(cat "$work/source/deploy/compose/replicator.secret")"

	step "kill the container, and replace both"
	compose kill everpage >"$work/log" 2>&1 || fail "$(cat "$work/log")"
	compose up --force-recreate --wait >"$work/log" 2>&1 || fail "$(cat "$work/log")"
	eventually streams service
	eventually branch select
	expect "the branch in the new container" 10 "$(branch "select count(*) from orders")"

	step "add the sandbox"
	follow deploy/compose "Isolate the copies"
	eventually streams service
	expect "whether a clone reaches the primary" no "$(reaches_db)"
	expect "the branch in the sandbox" 10 "$(branch "select count(*) from orders")"
	eventually finds no-store service
	pod exec everpage-everpage-1 grep -q ' fuse' /proc/mounts || fail "the branch is not mounted"

	restore_volume
	pod exec everpage-everpage-1 test -e /dev/fuse || fail "a restore has replaced the container by one without the sandbox"

	compose stop >"$work/log" 2>&1 || fail "$(cat "$work/log")"
	expect "the exit code" 0 "$(pod inspect --format '{{.State.ExitCode}}' everpage-everpage-1)"
	compose down --volumes >"$work/log" 2>&1 || fail "$(cat "$work/log")"
	rm "$work/podman.sock"
	remove_podman_cgroups
}
