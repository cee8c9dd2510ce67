# primary.sh: a database of "everpage primary" outlives its volume under Compose, and its machine on Kubernetes.
rows="create table orders as select i as id, md5(i::text) as customer from generate_series(1, 200000) i"
digest="select count(*), md5(string_agg(customer, '' order by id)) from orders"

compose_primary() { shell deploy/compose/primary <<<"docker compose ${*@Q}" >"$work/log" 2>&1 || fail "$(cat "$work/log")"; }
published() { inside env PGPASSWORD="$(cat "$work/source/deploy/compose/primary/postgres.secret")" "$postgres/psql" -h 127.0.0.1 -U postgres -XAtqc "$1"; }
journal_primary() { shell deploy/compose/primary <<<"docker compose logs --tail 30"; }

test_primary() {
	step "start a database under Compose by the guide"
	engine
	follow deploy/compose/primary "A database under Compose"
	published "$rows"
	want=$(published "$digest")

	step "kill its container, and delete its volume"
	compose_primary kill db
	compose_primary rm --force db
	pod volume rm everpage-primary_cache >/dev/null
	compose_primary up --wait db
	expect "the rows" "$want" "$(published "$digest")"

	step "stop and start everything"
	published "create unlogged table scratch as select 1"
	compose_primary stop
	expect "the exit code" 0 "$(pod inspect --format '{{.State.ExitCode}}' everpage-primary-db-1)"
	compose_primary up --wait db
	expect "the unlogged row" 1 "$(published "table scratch")"
	compose_primary down --volumes
	rm "$work/podman.sock"
	remove_podman_cgroups
}

endpoints() {
	kube get endpointslices --selector kubernetes.io/service-name=db --output json |
		"$tools/bin/jq" -r "[.items[].endpoints[]? | select(.conditions.ready) | $1] | join(\" \")"
}
has_one_endpoint_but() {
	local nodes
	nodes=$(endpoints .nodeName)
	[[ $nodes =~ ^node[0-9]$ ]] && [ "$nodes" != "$1" ]
}
behind_service() { inside env PGPASSWORD="$(cat "$work/source/deploy/kubernetes/postgres.secret")" "$postgres/psql" -h "$(endpoints '.addresses[0]')" -U postgres -XAtqc "$1"; }
has_spare() { member 0 status --source shop | grep '^spare'; }

# primary_on_kubernetes continues test_kubernetes.
primary_on_kubernetes() {
	step "start a database by the guide"
	kube label namespace default pod-security.kubernetes.io/enforce- >/dev/null
	follow deploy/kubernetes "A database on Kubernetes"
	eventually has_one_endpoint_but none
	eventually behind_service "$rows"
	want=$(behind_service "$digest")
	eventually has_spare
	member 0 status --source shop | grep -q 'ANY 2' || fail "commits do not wait for two nodes: $(member 0 status --source shop)"

	step "restart its pods"
	behind_service "select pg_create_physical_replication_slot('kept')" >/dev/null
	local old lost task
	old=$(endpoints .targetRef.name)
	kube rollout restart deployment db >/dev/null
	kube wait --for=delete "pod/$old" --timeout "${patience}s" >/dev/null
	eventually behind_service "select pg_drop_replication_slot('kept')"
	eventually has_spare

	step "stop the kubelet of the primary, and kill its containers"
	lost=$(endpoints .nodeName)
	inside sh -c "kill -KILL $(cat "$work/$lost/kubelet.pid")"
	local ctr=(inside ctr --address "$work/$lost/socket" --namespace k8s.io)
	for task in $("${ctr[@]}" containers list --quiet "labels.\"io.kubernetes.pod.name\"==$(endpoints .targetRef.name)"); do
		"${ctr[@]}" tasks kill --all --signal KILL "$task" 2>/dev/null || true # it may have ended with the previous one
	done
	eventually has_one_endpoint_but "$lost"
	expect "the rows" "$want" "$(behind_service "$digest")"
	behind_service "delete from orders"

	step "restart its pods while that machine is lost"
	old=$(endpoints .targetRef.name)
	kube rollout restart deployment db >/dev/null
	kube wait --for=delete "pod/$old" --timeout "${patience}s" >/dev/null
	eventually behind_service "insert into orders values (1, 'new')"
}
