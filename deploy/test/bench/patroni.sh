#!/bin/bash
# patroni.sh installs, on Debian, the baseline of the part failover. It starts no service.
set -euo pipefail
! type patroni etcd tini >/dev/null 2>&1 || exit 0
if [ ! -e /usr/sbin/policy-rc.d ]; then
	trap 'rm /usr/sbin/policy-rc.d' EXIT
	printf '#!/bin/sh\nexit 101\n' | install /dev/stdin /usr/sbin/policy-rc.d
fi
get() { DEBIAN_FRONTEND=noninteractive apt-get -qq -y -o DPkg::Lock::Timeout=300 install --no-install-recommends patroni python3-etcd etcd-server tini >/dev/null; }
get || { apt-get -qq update && get; }
