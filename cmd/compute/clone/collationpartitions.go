package clone

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/sortorder"
	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// rangeKeys returns the name of each table that is partitioned by range, with each collation that its key may use. For
// a key that is compared part by part, these are the default and the collations of all columns and ranges.
const rangeKeys = `SELECT partrelid::regclass, sorted FROM pg_partitioned_table, unnest(partcollation::oid[] ||
		CASE WHEN partclass::oid[] && ` + classesOfParts + `
		THEN ARRAY(SELECT 100::oid UNION SELECT attcollation FROM pg_attribute UNION SELECT rngcollation FROM pg_range) END) sorted
	WHERE partstrat = 'r' AND sorted NOT IN (0, 950, 951) ORDER BY 1`

// checkPartitions finds the tables of a database whose rows may be in the wrong partitions.
func (s *sortCheck) checkPartitions(ctx context.Context, conn *pgconn.PgConn, d *checkedDatabase) error {
	keys, err := session.Query(ctx, conn, rangeKeys)
	if err != nil || len(keys) == 0 {
		return err
	}
	var oids []string
	for _, key := range keys {
		oids = append(oids, key[1])
	}
	server := sortorder.On(conn, s.clone.Major)
	collations, err := server.Collations(ctx, oids)
	if err != nil {
		return err
	}
	findings, err := server.Compare(ctx, s.record, collations)
	if err != nil {
		return err
	}
	d.findings = append(d.findings, findings...)
	misplaces := map[string]bool{}
	for _, f := range findings {
		_, changed := s.record.ChangeOf(f.Collation) // nothing shows whether the rows have been moved since
		doubted := (changed || f.Verdict == sortorder.CannotTell) && s.clone.policy().unsorted != refuseUnsorted
		misplaces[fmt.Sprint(f.OID)] = doubted || s.record.Misplaces(f)
	}
	for _, key := range keys {
		if misplaces[key[1]] {
			d.misplaced = append(d.misplaced, key[0])
		}
	}
	d.misplaced = slices.Compact(d.misplaced)
	return nil
}

// misplaced lists those tables with their databases.
func (s *sortCheck) misplaced() (names []string) {
	for _, d := range s.databases {
		for _, table := range d.misplaced {
			names = append(names, pg.Text(d.name+": "+table))
		}
	}
	return names
}

// PartitionWarning names the Misplaced tables. It is empty if there are none.
func (c *Clone) PartitionWarning() string {
	if len(c.Misplaced) == 0 {
		return ""
	}
	return fmt.Sprintf("rows may be in the wrong range partitions (%s): %s", strings.Join(c.Misplaced, ", "), c.SortOrder)
}

// distrustBounds turns sortorder.TrustBounds off in the server's configuration.
func distrustBounds(ctx context.Context, conn *pgconn.PgConn) error {
	for _, name := range sortorder.TrustBounds {
		if err := session.Exec(ctx, conn, "ALTER SYSTEM SET "+name+" = off"); err != nil {
			return fmt.Errorf("could not turn off %s: %w", name, err)
		}
	}
	return session.Exec(ctx, conn, "SELECT pg_reload_conf()")
}
