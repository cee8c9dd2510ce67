#!/usr/bin/env bash
# minio.sh CACHE_DIR   print the path of MinIO, installing it from conda-forge when absent
# Unlike versitygw, it has lifecycle rules and gives each object a lock of its own. Only the answer is printed on stdout.
set -euo pipefail
umask 022
version=2025.01.20.14.49.07
home=$1/minio/$version
mkdir -p "$1/minio"
exec 9>"$1/minio/.lock"
flock -w 900 9 || { echo "another run has held $1/minio/.lock for 15 minutes" >&2; exit 1; }
if [ ! -e "$home/.complete" ]; then
	rm -rf "$home"
	HOME="${HOME:-$1}" MAMBA_ROOT_PREFIX="$1/conda" micromamba create -y -q -p "$home" --override-channels -c conda-forge \
		"minio-server=$version" </dev/null >&2
	touch "$home/.complete"
fi
echo "$home/bin/minio"
