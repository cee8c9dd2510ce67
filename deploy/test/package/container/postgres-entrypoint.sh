# The entrypoint of the stand-in for the official PostgreSQL image. Like that image, it admits passwords from everywhere,
# but no replication from other machines.
set -euo pipefail
as_postgres=(setpriv --reuid postgres --regid postgres --init-groups)
if [ ! -e "$PGDATA/PG_VERSION" ]; then
	install -d -m 700 -o postgres "$PGDATA"
	install -m 600 -o postgres "$POSTGRES_PASSWORD_FILE" /tmp/password
	"${as_postgres[@]}" initdb --auth trust --pwfile /tmp/password
	echo "host all all all scram-sha-256" >>"$PGDATA/pg_hba.conf"
	echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
	echo "create database $POSTGRES_DB" | "${as_postgres[@]}" postgres --single postgres
fi
exec "${as_postgres[@]}" "$@"
