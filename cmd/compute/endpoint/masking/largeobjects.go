package masking

import (
	"context"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
)

// unmaskedObjects lists the large objects that existed before a script. Their mark is a comment on a subobject, which
// pg_dump ignores and lo_unlink deletes. An object that the script creates again under the same OID thus has none.
const unmaskedObjects = "SELECT objoid FROM pg_description WHERE classoid = 'pg_largeobject'::regclass AND objsubid = 1"

func (r *run) markLargeObjects(ctx context.Context) error {
	if r.KeepLargeObjects {
		return nil
	}
	return session.Exec(ctx, r.conn, `INSERT INTO pg_description SELECT oid, 'pg_largeobject'::regclass, 1, 'unmasked'
		FROM (SELECT oid FROM pg_largeobject_metadata EXCEPT `+unmaskedObjects+`) unmarked`)
}

// RemoveLargeObjects erases the large objects that Run has marked, in a copy of its database. lo_unlink would need a lock
// for each, read all their pages, and leave their bytes.
func RemoveLargeObjects(ctx context.Context, config *pgconn.Config) error {
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	r := &run{conn: conn}
	if first, err := r.value(ctx, unmaskedObjects+" LIMIT 1"); err != nil || first == "" {
		return err
	}
	remove := func(ctx context.Context) error {
		return session.Exec(ctx, conn, `WITH removed AS (DELETE FROM pg_largeobject_metadata WHERE oid IN (`+unmaskedObjects+`) RETURNING oid),
				comments AS (DELETE FROM pg_description WHERE classoid = 'pg_largeobject'::regclass AND objoid IN (TABLE removed)),
				labels AS (DELETE FROM pg_seclabel WHERE classoid = 'pg_largeobject'::regclass AND objoid IN (TABLE removed))
			DELETE FROM pg_shdepend WHERE dbid = `+databaseOID+` AND classid = 'pg_largeobject'::regclass AND objid IN (TABLE removed);
			CREATE UNLOGGED TABLE everpage_kept AS SELECT * FROM pg_largeobject WHERE loid = ANY (ARRAY(SELECT oid FROM pg_largeobject_metadata));
			TRUNCATE pg_largeobject;
			INSERT INTO pg_largeobject TABLE everpage_kept;
			DROP TABLE everpage_kept`)
	}
	return r.steps(ctx, r.configure, remove, r.switchWAL)
}
