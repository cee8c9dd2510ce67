# kubernetes-servers.sh: a real Kubernetes in the room.
kube() { inside env KUBECONFIG="$work/kubeconfig" KUBECACHEDIR="$work/kubectl" kubectl "$@"; }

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
		$gateway db.example s3.example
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
		--token-auth-file="$work/tokens" --authorization-mode=RBAC --allow-privileged --kubelet-preferred-address-types=InternalIP
	eventually kube get --raw /readyz
	server controller-manager kube-controller-manager --kubeconfig="$work/kubeconfig" --leader-elect=false \
		--service-account-private-key-file="$work/key" --root-ca-file="$work/apiserver/apiserver.crt"
	server scheduler kube-scheduler --kubeconfig="$work/kubeconfig" --leader-elect=false
	server coredns coredns -conf "$work/Corefile"
}

# node N adds one, with a containerd of its own that has the images, and two volumes.
node() {
	local home=$work/node$1 volume
	mkdir -p "$home" "$work/cni"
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
	server "kubelet$1" sh -c 'echo $$ >"$0" && exec "$@"' "$home/kubelet.pid" \
		kubelet --config="$home/kubelet.yaml" --kubeconfig="$work/kubeconfig" --hostname-override="node$1" --node-ip="$gateway" \
		--root-dir="$home/kubelet" --cert-dir="$home/certificates"
	for volume in a b; do
		mkdir -m 777 "$home/$volume" # as some provisioners make them
		kube apply -f - >/dev/null <<END
{apiVersion: v1, kind: PersistentVolume, metadata: {name: node$1$volume}, spec: {capacity: {storage: 100Gi}, accessModes: [ReadWriteOnce], storageClassName: local, local: {path: $home/$volume},
 nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node$1]}]}]}}}}
---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}},
 provisioner: kubernetes.io/no-provisioner, volumeBindingMode: WaitForFirstConsumer}
END
	done
}
