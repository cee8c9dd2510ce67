#!/usr/bin/env bash
# container.sh   build the image and run it; then run a cluster on a Kubernetes of three nodes, with the commands that kubernetes/everpage.yaml begins with.
#
# This Kubernetes is a real one. Its servers, and a PostgreSQL for the cluster to follow, are in namespaces of their own, and end with them.
set -euo pipefail
. "$(dirname "$0")/machine.sh"
kubernetes=1.34.3
patience=180 # a pod may have to wait until DNS forgets an address
cache=$(deploy/postgres/fetch.sh --cache-dir)/kubernetes
tools=$cache/$kubernetes
path=$tools/bin:$path
postgres=$(deploy/postgres/fetch.sh 15)
gateway=10.88.0.1 # of the pods: PostgreSQL, the API server and DNS are here
chmod 755 "$work" # for the user who runs PostgreSQL

# programs come from conda-forge. Only containerd is Debian's, and not installed, as its package would start it.
programs() {
	[ ! -e "$tools/.done" ] || return 0
	step "fetch Kubernetes and Podman"
	command -v micromamba >/dev/null || fail "micromamba is not installed: see https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html"
	rm -rf "$tools"
	MAMBA_ROOT_PREFIX=${cache%/*}/conda micromamba create -y -q -p "$tools" --override-channels -c conda-forge podman=5.8.2 runc=1.4.1 \
		"kubernetes-server=$kubernetes" "kubernetes-node=$kubernetes" "kubernetes-client=$kubernetes" etcd=3.4.16 coredns=1.8.4 cni-plugins=1.3.0 \
		>"$cache/log" 2>&1 </dev/null || fail "micromamba failed: see $cache/log"
	(cd "$work" && apt-get -q download containerd) >>"$cache/log" 2>&1 || fail "apt-get download containerd failed: see $cache/log"
	dpkg-deb --fsys-tarfile "$work"/containerd_*.deb | tar -x -C "$tools/bin" --strip-components=3 ./usr/bin
	touch "$tools/.done"
}

options=(--cgroup-manager cgroupfs --runtime "$tools/bin/runc")
limits=(--ulimit nofile=1024:4096 --ulimit nproc=4096:4096) # Podman's own need a privilege that root may lack
image() { PATH=$path PODMAN_IGNORE_CGROUPSV1_WARNING=1 unshare --mount podman --root "$cache/images" --runroot "$cache/run" "${options[@]}" "$@" >"$work/log" 2>&1; }
build() { image build --layers=false --network host "${limits[@]}" "$@" || fail "podman build: $(tail -20 "$work/log")"; }

# bases gets the images that the Dockerfile begins with. Where no registry answers, it makes the like of Debian's packages.
bases() {
	local go static
	{ read -r go && read -r static; } < <(sed -n '/ AS postgres$/d; s/^FROM \([^ ]*\).*/\1/p' deploy/Dockerfile)
	if ! image image exists "$go" && ! image pull --retry 0 "$go"; then
		step "make an image like $go"
		command -v debootstrap >/dev/null || apt-get install -y -qq debootstrap >&2 </dev/null
		debootstrap --variant=minbase --include=gcc,libc6-dev,git,ca-certificates,tzdata bookworm "$work/debian" >"$work/log" || fail "debootstrap: $(tail "$work/log")"
		tar -c -C "$work/debian" . | image import --change "ENV PATH=/usr/local/go/bin:$PATH" - "docker.io/library/$go" || fail "podman import: $(tail "$work/log")"
		rm -rf "$work/debian"
	fi
	image image exists "$static" || image pull --retry 0 "$static" || build --tag "$static" - <<END
FROM $go AS debian
RUN useradd --uid 65532 --create-home nonroot && mkdir -p /static/etc/ssl/certs /static/usr/share && cp -a /tmp /static/ && cp /etc/passwd /etc/group /static/etc/ && \
	cp /etc/ssl/certs/ca-certificates.crt /static/etc/ssl/certs/ && cp -r /usr/share/zoneinfo /static/usr/share/
FROM scratch
COPY --from=debian /static /
USER 65532
END
	image image exists localhost/pause || build --tag localhost/pause - <<END
FROM $go AS c
RUN echo 'int main(void) { for (;;) pause(); }' | gcc -include unistd.h -xc -static -o /pause -
FROM scratch
COPY --from=c /pause /
ENTRYPOINT ["/pause"]
END
}

halt() { kill -KILL "$init"; } # and with it all that runs in its namespaces
kube() { inside env KUBECONFIG="$work/kubeconfig" KUBECACHEDIR="$work/kubectl" kubectl "$@"; }
journal() {
	kube get pods --output wide
	kube get events --sort-by=.lastTimestamp | tail -20
	kube logs --selector app=everpage --prefix --tail 20
	tail -n 3 "$work"/{kubelet,containerd}?.log
}

# server NAME ARGUMENT… starts a server in the namespaces.
server() { inside "${@:2}" >"$work/$1.log" 2>&1 </dev/null & }

# room makes the namespaces, with a network that the pods share, and PostgreSQL.
room() {
	unshare --mount --net --pid --ipc --uts --fork --mount-proc sleep infinity 2>/dev/null &
	container=$!
	until init=$(pgrep -P "$container" -x sleep); do sleep 0.1; done
	inside sh -e <<END
mount --make-rshared /
ip link set lo up
ip link add cni0 type bridge
ip address add $gateway/16 dev cni0
ip link set cni0 up
# kubelet sets these for the whole machine, unless it finds them set.
for s in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
	f=\$(mktemp $work/sysctl.XXXXXX)
	echo \${s#*=} >\$f
	mount --bind \$f /proc/sys/\${s%=*}
done
mkdir $work/primary
chown postgres $work/primary
cd /
runuser -u postgres -- $postgres/initdb -D $work/primary/data -A trust >/dev/null
echo "host all,replication all $gateway/16 trust" >>$work/primary/data/pg_hba.conf
END
	server primary runuser -u postgres -- "$postgres/postgres" -D "$work/primary/data" -c "listen_addresses=$gateway" -c "unix_socket_directories=$work/primary"
	eventually query "select"
	query "create role replicator superuser login replication" -c "create table t (i int, v text)"
}
query() { (cd / && sql "$@" -h "$gateway"); }

# control starts a Kubernetes without nodes.
control() {
	openssl genrsa -out "$work/key" 2>/dev/null
	echo 'secret,admin,1,system:masters' >"$work/tokens"
	cat >"$work/kubeconfig" <<END
{apiVersion: v1, kind: Config, current-context: test, contexts: [{name: test, context: {cluster: test, user: admin}}],
 clusters: [{name: test, cluster: {server: "https://$gateway:6443", insecure-skip-tls-verify: true}}], users: [{name: admin, user: {token: secret}}]}
END
	# The name server caches as kubeadm sets it up, so that pods meet old addresses.
	cat >"$work/Corefile" <<END
. {
	bind $gateway
	hosts {
		$gateway db.example
		fallthrough
	}
	kubernetes cluster.local {
		kubeconfig $work/kubeconfig test
		ttl 30
	}
	cache 30
}
END
	server etcd etcd --data-dir "$work/etcd" --unsafe-no-fsync
	eventually inside etcdctl endpoint health
	server apiserver kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir="$work/apiserver" --advertise-address="$gateway" --service-cluster-ip-range=10.96.0.0/16 \
		--service-account-key-file="$work/key" --service-account-signing-key-file="$work/key" --service-account-issuer=https://kubernetes.default.svc \
		--token-auth-file="$work/tokens" --authorization-mode=RBAC --kubelet-preferred-address-types=InternalIP
	eventually kube get --raw /readyz
	server controller-manager kube-controller-manager --kubeconfig="$work/kubeconfig" --leader-elect=false \
		--service-account-private-key-file="$work/key" --root-ca-file="$work/apiserver/apiserver.crt"
	server scheduler kube-scheduler --kubeconfig="$work/kubeconfig" --leader-elect=false
	server coredns coredns -conf "$work/Corefile"
}

# node N adds one, with a containerd of its own that has the images, and a volume.
node() {
	local home=$work/node$1
	mkdir -p "$home/volume" "$work/cni"
	cat >"$work/cni/test.conflist" <<END
{"cniVersion": "1.0.0", "name": "test", "plugins": [{"type": "bridge", "bridge": "cni0", "isGateway": true,
 "ipam": {"type": "host-local", "dataDir": "$work/addresses", "ranges": [[{"subnet": "10.88.0.0/16"}]]}}]}
END
	cat >"$home/containerd.toml" <<END
version = 2
root = "$home/containerd"
state = "$home/run"
[grpc]
address = "$home/socket"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:latest"
restrict_oom_score_adj = true
cni = {bin_dir = "$tools/lib/cni", conf_dir = "$work/cni"}
END
	cat >"$home/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
containerRuntimeEndpoint: unix://$home/socket
port: 1025$1
healthzPort: 0
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$gateway]
clusterDomain: cluster.local
cgroupDriver: cgroupfs
cgroupRoot: /${work##*/}/node$1
enforceNodeAllocatable: []
failSwapOn: false
failCgroupV1: false
podLogsDir: $home/logs
evictionHard: {memory.available: 10Mi, nodefs.available: 1%}
imageGCHighThresholdPercent: 100
END
	server "containerd$1" containerd --config "$home/containerd.toml"
	eventually inside ctr --address "$home/socket" version
	inside ctr --address "$home/socket" --namespace k8s.io images import "$work/images" >/dev/null
	server "kubelet$1" kubelet --config="$home/kubelet.yaml" --kubeconfig="$work/kubeconfig" --hostname-override="node$1" --node-ip="$gateway" \
		--root-dir="$home/kubelet" --cert-dir="$home/certificates"
	kube apply -f - >/dev/null <<END
{apiVersion: v1, kind: PersistentVolume, metadata: {name: node$1}, spec: {capacity: {storage: 100Gi}, accessModes: [ReadWriteOnce], storageClassName: local, local: {path: $home/volume},
 nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node$1]}]}]}}}}
---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}},
 provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer}
END
}

programs
bases
step "build the image"
git clone --quiet . "$work/source"
git ls-files -z | xargs -0 cp --parents -t "$work/source"
# The machine's Go, its caches and its settings are only lent to the build. An image to publish is also optimised by the profile, which takes longer.
printf 'GOPROXY=%s\nGOFLAGS=-pgo=off\n' "$(go env GOPROXY)" >"$work/env"
build --format docker --file "$work/source/deploy/Dockerfile" --tag docker.io/library/everpage --volume "$work/env:/root/.config/go/env:ro" --volume /etc/ssl/certs:/etc/ssl/certs:ro \
	--volume "$(go env GOROOT):/usr/local/go:ro" --volume "$(go env GOCACHE):/root/.cache/go-build" --volume "$(go env GOMODCACHE):/go/pkg/mod" "$work/source"
image save --multi-image-archive --output "$work/images" docker.io/library/everpage localhost/pause || fail "podman save: $(cat "$work/log")"
image rmi docker.io/library/everpage

step "run it"
hierarchies=(/sys/fs/cgroup)
[ -e /sys/fs/cgroup/cgroup.procs ] || hierarchies=(/sys/fs/cgroup/*)
for h in "${hierarchies[@]}"; do
	mkdir "$h/${work##*/}" 2>/dev/null && groups+=("$h/${work##*/}") && mkdir "$h/${work##*/}"/node{1,2,3}
done
room
pod() { inside env PODMAN_IGNORE_CGROUPSV1_WARNING=1 podman --root "$work/containers" --runroot "$work/run" "${options[@]}" "$@"; }
everpage() { pod exec node everpage "$@"; }
pod load --quiet --input "$work/images" >/dev/null
pod run --detach --name node --cgroup-parent "/${work##*/}" --read-only "${limits[@]}" --volume everpage:/var/lib/everpage --network host everpage >/dev/null
expect "the node's user" 65532 "$(inside stat -c %u "/proc/$(pod inspect --format '{{.State.Pid}}' node)")"
eventually everpage status
everpage attach "host=$gateway user=replicator dbname=postgres" --wait --quiet 2>"$work/log" >&2 || fail "$(cat "$work/log")"
page() { "$@" page get public.t 0 --lsn "$lsn" --format raw --timeout 60s | tee "$work/page" | sha256sum; }
# past COMMAND… has a page change on the primary, and reads it as it was before.
past() {
	query "truncate t" -c "insert into t select i, 'before' from generate_series(1, 10000) i"
	lsn=$(query "select pg_current_wal_flush_lsn()")
	query "update t set v = 'after'" -c "vacuum t" -c "update t set v = 'later'"
	want=$(page "$@")
	grep -aq before "$work/page" || fail "the page at $lsn lacks its rows"
}
past everpage
pod stop --time 60 node >/dev/null
expect "the exit code" 0 "$(pod inspect --format '{{.State.ExitCode}}' node)"
pod start node >/dev/null
eventually pod healthcheck run node
expect "the page after a restart" "$want" "$(page everpage)"
everpage detach >/dev/null
pod rm --force --time 60 node >/dev/null
rmdir /sys/fs/cgroup/*/libpod_parent /sys/fs/cgroup/libpod_parent 2>/dev/null || true # of the process that watched it

step "start Kubernetes"
control
for i in 1 2 3; do node "$i"; done
eventually kube wait --for=condition=Ready node node1 node2 node3 --timeout 1s

step "start a cluster by the commands in everpage.yaml"
{ echo "cd $PWD/deploy/kubernetes" && sed -n 's/^#   //p' deploy/kubernetes/everpage.yaml; } |
	inside env KUBECONFIG="$work/kubeconfig" KUBECACHEDIR="$work/kubectl" timeout "$patience" bash -e >"$work/log" 2>&1 || fail "$(cat "$work/log")"
member() { kube exec "everpage-$1" -- everpage "${@:2}"; }
active() { [ "$(member 0 node list | grep -c ' active ')" = 3 ]; }
ready() { kube rollout status statefulset everpage --timeout "${patience}s" >"$work/log" 2>&1 && eventually active || fail "$(cat "$work/log")"; }
ready
past member 0

step "a pod is lost"
kube delete pod everpage-1 >/dev/null
ready
expect "the page on the new pod" "$want" "$(page member 1)"

step "apply the file again, and restart all, one after the other"
kube apply -f "$PWD/deploy/kubernetes/everpage.yaml" >/dev/null
kube rollout restart statefulset everpage >/dev/null
ready
expect "the page after the restart" "$want" "$(page member 2)"

step "all pods are lost at once"
kube delete pod --selector app=everpage >/dev/null
ready
expect "the page after the loss" "$want" "$(page member 0)"
step "done"
