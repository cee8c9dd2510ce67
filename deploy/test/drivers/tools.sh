#!/usr/bin/env bash
# Installs what TestDriversOutliveASilentMachine needs, unless it is there, and prints the directory with Python and node_modules.
# Debian's Django has no pool yet, so the Python libraries come from conda-forge.
set -euo pipefail
conda=(python=3.13 asyncpg=0.31.0 django=6.0.3 psycopg=3.2.3 psycopg-pool=3.3.0 sqlalchemy=2.1.4)
npm=(pg@8.23.1)
debian=(libhikaricp-java libpostgresql-jdbc-java ruby-activerecord ruby-pg)
command -v javac >/dev/null || debian+=(default-jdk-headless)

here=$(dirname "$0")
cache=$("$here/../../postgres/fetch.sh" --cache-dir)
mkdir -p "$cache/drivers"
exec 9>"$cache/drivers/.lock"
flock 9
home=$cache/drivers/tools
echo "$home"
exec >&2

"$here/../chaos/tools.sh"
if ! dpkg -s "${debian[@]}" >/dev/null 2>&1; then
	apt-get update -qq
	DEBIAN_FRONTEND=noninteractive apt-get -qq -y -o DPkg::Lock::Timeout=300 install --no-install-recommends "${debian[@]}"
fi
if [ "$(cat "$home/.version" 2>/dev/null)" != "${conda[*]} ${npm[*]}" ]; then
	rm -rf "$home"
	export HOME=${HOME:-$cache}
	MAMBA_ROOT_PREFIX=$cache/conda micromamba create -y -q --no-pyc -p "$home" --override-channels -c conda-forge "${conda[@]}"
	npm install --prefix "$home" --cache "$cache/npm" --ignore-scripts --no-audit --no-fund --no-update-notifier "${npm[@]}"
	echo "${conda[*]} ${npm[*]}" >"$home/.version"
fi
