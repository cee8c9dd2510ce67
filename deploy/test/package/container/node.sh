# node.sh: the small image runs a node, and keeps its history through a restart.
everpage() { pod exec node everpage "$@"; }
journal_node() { pod logs --tail 20 node; }

test_node() {
	step "run the small image"
	pod run --detach --name node --cgroup-parent "/${work##*/}" --read-only --volume everpage:/var/lib/everpage --network host everpage >/dev/null
	expect "the node's user" 65532 "$(inside stat -c %u "/proc/$(pod inspect --format '{{.State.Pid}}' node)")"
	eventually everpage status
	everpage attach "host=$gateway user=postgres dbname=postgres" --wait --quiet 2>"$work/log" >&2 || fail "$(cat "$work/log")"
	past everpage
	pod stop --time 60 node >/dev/null
	expect "the exit code" 0 "$(pod inspect --format '{{.State.ExitCode}}' node)"
	pod start node >/dev/null
	eventually pod healthcheck run node
	expect "the page after a restart" "$want" "$(page everpage)"
	everpage detach >/dev/null
	pod rm --force --time 60 node >/dev/null
	remove_podman_cgroups
}
