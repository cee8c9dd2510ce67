# tools.sh: the programs that run containers.
kubernetes=1.34.3
cache=$(deploy/postgres/fetch.sh --cache-dir)/kubernetes
tools=$cache/$kubernetes
path=$work/bin:$tools/bin:$path

# programs come from conda-forge. containerd and Podman's name server are Debian's. They are only unpacked, because
# containerd's package would start it.
programs() {
	deploy/test/console/tools.sh
	local package
	for package in debootstrap iptables; do
		command -v "$package" >/dev/null || apt-get install -y -qq "$package" >&2 </dev/null
	done
	[ ! -e "$tools/lib/podman/aardvark-dns" ] || return 0 # it comes last
	step "fetch Kubernetes, Podman and Docker Compose"
	mkdir -p "$cache"
	command -v micromamba >/dev/null || fail "micromamba is not installed: see https://mamba.readthedocs.io/en/latest/installation/micromamba-installation.html"
	rm -rf "$tools"
	MAMBA_ROOT_PREFIX=${cache%/*}/conda micromamba create -y -q -p "$tools" --override-channels -c conda-forge podman=5.8.2 runc=1.4.1 docker-compose=5.5.1 jq \
		"kubernetes-server=$kubernetes" "kubernetes-node=$kubernetes" "kubernetes-client=$kubernetes" etcd=3.4.16 coredns=1.8.4 cni-plugins=1.3.0 \
		>"$cache/log" 2>&1 </dev/null || fail "micromamba failed: see $cache/log"
	(cd "$work" && apt-get -q download containerd aardvark-dns) >>"$cache/log" 2>&1 || fail "apt-get download failed: see $cache/log"
	dpkg-deb --fsys-tarfile "$work"/containerd_*.deb | tar -x -C "$tools/bin" --strip-components=3 ./usr/bin
	dpkg-deb --fsys-tarfile "$work"/aardvark-dns_*.deb | tar -x -C "$tools" --strip-components=2 ./usr/lib/podman/aardvark-dns
}

# Podman keeps its default capabilities and seccomp profile. Its default limits need a privilege that root may lack.
cat >"$work/containers.conf" <<END
[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
helper_binaries_dir = ["$tools/lib/podman"]
runtime = "$tools/bin/runc"
[network]
firewall_driver = "iptables"
network_config_dir = "$work/networks"
END
mkdir -p "$work/.config/containers" # Podman looks for its default policy only there, and in /etc
ln -s "$tools/etc/containers/policy.json" "$work/.config/containers/"
podman=(env HOME="$work" PATH="$path" CONTAINERS_CONF_OVERRIDE="$work/containers.conf" PODMAN_IGNORE_CGROUPSV1_WARNING=1 podman)
