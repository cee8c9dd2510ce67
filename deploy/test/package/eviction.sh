# eviction.sh: functions for tests of servers that stay within $limit_mb megabytes. They need those of machine.sh.

# add_store gives the node a directory as its object store.
add_store() {
	inside sh -e <<'END'
install -d -o everpage /srv/store
echo 'store: file:///srv/store' >>/etc/everpage/everpage.yaml
mkdir -p /etc/systemd/system/everpage.service.d
printf '[Service]\nReadWritePaths=/srv/store\n' >/etc/systemd/system/everpage.service.d/store.conf
systemctl daemon-reload
systemctl restart everpage
END
}

# The table wide has one row in each page, and is larger than the limit. So a server that has written all of its pages
# must have evicted some to be within the limit.
wide_rows=$((limit_mb * 140))
create_wide="create table wide with (fillfactor = 10, autovacuum_enabled = off) as
	select i, 0 as version, repeat(md5(i::text), 14) as filler from generate_series(1, $wide_rows) i"
rewrite_wide="update wide set version = version + 1"

# count_wide VERSION prints a query that counts the intact rows of that version.
count_wide() { echo "select count(distinct i) from wide where version = $1 and filler = repeat(md5(i::text), 14)"; }

# is_small DIR succeeds if the directory is mounted, and within the limit.
is_small() { inside runuser -u postgres -- mountpoint -q "$1" && [ "$(inside du -sm "$1.everpage" | cut -f1)" -le "$limit_mb" ]; }

# mounts_are_healthy succeeds if doctor has no finding about a mount.
mounts_are_healthy() { grep -q '^ok  *mounts:' <<<"$(inside everpage doctor)"; }
