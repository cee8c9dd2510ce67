#!/usr/bin/env bash
# Installs, on Debian, the backup tools whose repositories the tests import, and libfaketime, which shifts a server's clock.
set -euo pipefail
command -v pgbackrest >/dev/null && command -v barman >/dev/null && command -v barman-cloud-backup >/dev/null &&
	 compgen -G '/usr/lib/*/faketime/libfaketime.so.1' >/dev/null && exit 0
apt() { DEBIAN_FRONTEND=noninteractive apt-get -qq -y -o DPkg::Lock::Timeout=300 "$@" </dev/null >&2; }
install=(install --no-install-recommends --no-upgrade pgbackrest barman barman-cli-cloud libfaketime)
apt "${install[@]}" || { apt update && apt "${install[@]}"; }
