#!/usr/bin/env bash
# Installs Django, Alembic and Sequelize into the test cache, unless they are there, and prints their directory.
# With --all, it also installs ActiveRecord and the JDBC driver from Debian.
set -euo pipefail
conda=(python=3.12 django=5.2.9 alembic=1.18.4 sqlalchemy=2.1.4 psycopg2=2.9.11 psycopg=3.3.3 dj-database-url=2.1.0)
npm=(sequelize@6.37.8 pg@8.23.1)

cache=$("$(dirname "$0")/../../../../postgres/fetch.sh" --cache-dir)
mkdir -p "$cache/orm"
exec 9>"$cache/orm/.lock"
flock 9
home=$cache/orm/tools
if [ "$(cat "$home/.version" 2>/dev/null)" != "${conda[*]} ${npm[*]}" ]; then
	rm -rf "$home"
	export HOME=${HOME:-$cache}
	MAMBA_ROOT_PREFIX=$cache/conda micromamba create -y -q --no-pyc -p "$home" --override-channels -c conda-forge "${conda[@]}"
	npm install --prefix "$home" --cache "$cache/npm" --ignore-scripts --no-audit --no-fund --no-update-notifier "${npm[@]}"
	echo "${conda[*]} ${npm[*]}" >"$home/.version"
fi >&2
if [ "${1:-}" = --all ]; then
	debian=(ruby-activerecord ruby-pg libpostgresql-jdbc-java)
	command -v javac >/dev/null || debian+=(default-jdk-headless)
	if ! dpkg -s "${debian[@]}" >/dev/null 2>&1; then
		apt-get update -qq
		DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends "${debian[@]}"
	fi
fi >&2
echo "$home"
