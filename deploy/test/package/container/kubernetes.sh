# kubernetes.sh: deploy/kubernetes gives a cluster with undo, branches and the console, and survives the loss of pods.
journal_kubernetes() {
	kube get pods --output wide
	kube get events --sort-by=.lastTimestamp | tail -20
	kube logs --selector app=everpage --prefix --tail 20
	kube logs --selector app=db --prefix --tail 20
	tail -n 3 "$work"/{kubelet,containerd}?.log
	member 0 doctor
}

member() { kube exec "everpage-$1" -- everpage "${@:2}"; }
active() { [ "$(member 0 node list | grep -c ' active ')" = 3 ]; }
ready() { kube rollout status statefulset everpage --timeout "${patience}s" >"$work/log" 2>&1 && eventually active || fail "$(cat "$work/log")"; }

# object_store starts S3 at s3.example. It has no TLS, which is the only change to the manifest.
object_store() {
	mkdir -p "$work"/s3/{data/backups,meta}
	server s3 "$(bash deploy/test/s3test/fetch.sh "${cache%/*}")" --port "$gateway:80" --access EXAMPLEKEY --secret EXAMPLESECRET --quiet \
		posix --sidecar "$work/s3/meta" "$work/s3/data"
	printf '[default]\naws_access_key_id = EXAMPLEKEY\naws_secret_access_key = EXAMPLESECRET\n' >"$work/source/deploy/kubernetes/store.secret"
	sed -i 's|https://s3.example|http://s3.example|' "$work/source/deploy/kubernetes/everpage.yaml"
}

test_kubernetes() {
	step "start Kubernetes"
	control
	for i in 1 2 3; do node "$i"; done
	eventually kube wait --for=condition=Ready node node1 node2 node3 --timeout 1s
	object_store
	echo "$gateway db.example" | cat /etc/hosts - >"$work/hosts"
	inside mount --bind "$work/hosts" /etc/hosts

	step "start a cluster by the guide"
	follow deploy/kubernetes "Start the first pod"
	eventually streams member 0
	follow deploy/kubernetes "Add two pods"
	ready
	kube label namespace default pod-security.kubernetes.io/enforce=baseline >/dev/null # for all later pods
	past member 0
	member 0 backup now >"$work/log" 2>&1 || fail "$(cat "$work/log")"
	eventually finds "" member 0

	step "an accident, the console, an undo and a branch"
	accident query
	member 0 branch create dev >"$work/log" 2>&1 || fail "$(cat "$work/log")"
	server forward env KUBECONFIG="$work/kubeconfig" KUBECACHEDIR="$work/kubectl" kubectl port-forward everpage-0 8430
	eventually grep Forwarding "$work/forward.log"
	browse deploy/kubernetes "kubectl exec everpage-0 -- everpage console --link"
	member 1 undo "$xid" --into "host=db.example user=postgres dbname=postgres" --apply >"$work/log" 2>&1 || fail "$(cat "$work/log")"
	expect "the orders after the undo" 2001 "$(query "select count(*) from orders")"
	member 2 branch exec dev -- psql -Xqc "delete from orders where id > 1010"
	trigger_is_offline "host=db.example user=postgres" member 2

	step "a pod is lost"
	kube delete pod everpage-1 >/dev/null
	ready
	expect "the page on the new pod" "$want" "$(page member 1)"

	step "apply the file again, and restart all, one after the other"
	kube apply -f "$work/source/deploy/kubernetes/everpage.yaml" >/dev/null
	kube rollout restart statefulset everpage >/dev/null
	ready
	expect "the page after the restart" "$want" "$(page member 2)"

	step "all pods are lost at once"
	kube delete pod --selector app=everpage >/dev/null
	ready
	expect "the page after the loss" "$want" "$(page member 0)"
	eventually member 0 branch exec dev -- psql -Xc select
	expect "the branch after the loss" 10 "$(member 0 branch exec dev -- psql -XAtc "select count(*) from orders")"

	primary_on_kubernetes
}
