#!/bin/bash
# machine.sh NAME DIR BIN: process 1 of a machine, in namespaces that the test has created.
# The machine's writable directories are below DIR, and BIN becomes /usr/local/bin. It prints "up" when it is ready,
# and ends with all its processes when its standard input is closed.
set -euo pipefail
name=$1 dir=$2 bin=$3
[ $$ = 1 ] || { echo "machine.sh must be process 1 of new namespaces" >&2; exit 2; }

mount --make-rprivate /
umount --all --lazy --no-canonicalize --types fuse.everpage # these copies would keep the mounts of other tests from ending
mount -t proc proc /proc
mkdir -p "$dir/etc"
mount -t tmpfs tmpfs "$dir/etc"
mkdir "$dir/etc/upper" "$dir/etc/work"
mount -t overlay overlay -o "lowerdir=/etc,upperdir=$dir/etc/upper,workdir=$dir/etc/work" /etc
mount --bind -o ro "$bin" /usr/local/bin
mkdir -p /etc/postgresql /etc/everpage
# /tmp comes last, because DIR may be below it.
for path in /etc/postgresql /etc/everpage /var/lib /var/log /srv /mnt /run /root /dev/shm /tmp; do
	mkdir -p "$dir/fs$path"
	mount --bind "$dir/fs$path" "$path"
done
chmod 1777 /tmp /dev/shm

echo "$name" >/proc/sys/kernel/hostname
ip link set lo up
cat >/etc/hosts <<END
127.0.0.1 localhost
10.0.0.1 s3 s3.example
10.0.0.2 db db.example
10.0.0.3 db2 db2.example
10.0.0.4 db1 db1.example
10.0.0.5 node1
10.0.0.6 node2
10.0.0.7 node3
END

# The accounts and directories of Debian's packages postgresql and everpage.
rm -f /etc/default/everpage /etc/default/everpage-prove
id everpage >/dev/null 2>&1 || useradd --system --no-log-init --home-dir /var/lib/everpage everpage
install -d -o everpage -g everpage -m 700 /var/lib/everpage
install -d -o postgres -g postgres /var/lib/postgresql /var/log/postgresql /run/postgresql
install -d -g everpage -m 2750 /etc/everpage/node-secrets
cp /usr/local/bin/units/everpage.yaml /etc/everpage/

echo up
cat # the shell reaps orphans while it waits
exit
