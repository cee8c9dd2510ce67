package masking

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"everpage/cmd/compute/endpoint/masking/leftover"
	"everpage/cmd/internal/session"
	"everpage/wal/pg"
)

// tableNames returns the name of each table of the user by its OID. A partition has the name of its root.
func (r *run) tableNames(ctx context.Context) (map[string]string, error) {
	rows, err := session.Query(ctx, r.conn, `SELECT oid, coalesce(pg_partition_root(oid), oid::regclass)
		FROM pg_class WHERE relkind = 'r' AND relpersistence <> 't' AND oid >= 16384`)
	if err != nil {
		return nil, err
	}
	names := map[string]string{}
	for _, row := range rows {
		names[row[0]] = row[1]
	}
	return names, nil
}

func (r *run) recordNames(ctx context.Context) (err error) {
	r.namesBefore, err = r.tableNames(ctx)
	return err
}

// outcomesQuery tells whether any of some transactions has committed, and whether any has not. It extends their IDs to
// 64 bits by their distance from a new one. A subtransaction has committed only if all its ancestors have.
const outcomesQuery = `SELECT bool_or(status = 'committed'), bool_or(status <> 'committed')
	FROM CAST(pg_current_xact_id()::text AS int8) newest, unnest(string_to_array($1, ' ')::int8[]) id,
		pg_xact_status((newest - (newest - id) % 4294967296)::text::xid8) status`

// recordOutcomes records a kind of change to a table if one of the transactions that made it has committed.
func (r *run) recordOutcomes(ctx context.Context, oid string, change leftover.Change, writers []pg.TransactionID) error {
	const batchSize = 10_000 // a script may start a subtransaction for each row
	for batch := range slices.Chunk(writers, batchSize) {
		var ids []string
		for _, xid := range batch {
			ids = append(ids, strconv.FormatUint(uint64(xid), 10))
		}
		rows, err := session.Query(ctx, r.conn, outcomesQuery, strings.Join(ids, " "))
		if err != nil {
			return err
		}
		if rows[0][0] == "t" {
			r.changes[oid] = max(r.changes[oid], change)
		}
		if rows[0][1] == "t" {
			r.rolledBack[oid] = true
		}
	}
	return nil
}

// noteChanged adds notes with the tables that the script has written, created or dropped, and with those in which it has
// rolled back a write.
func (r *run) noteChanged(ctx context.Context) error {
	namesAfter, err := r.tableNames(ctx)
	if err != nil {
		return err
	}
	var changed, undone []string
	for oid, name := range namesAfter {
		if r.changes[oid] != leftover.Unchanged {
			changed = append(changed, name)
		}
		if r.rolledBack[oid] {
			undone = append(undone, name)
		}
	}
	for oid, name := range r.namesBefore {
		if namesAfter[oid] == "" {
			r.changes[oid] = leftover.Deleted
			changed = append(changed, name)
		}
	}
	r.changedAny = len(changed) > 0
	if !r.changedAny {
		r.notes = append(r.notes, nothingChanged)
		r.find(Unmasked, nothingChanged)
	}
	for _, name := range slices.Compact(slices.Sorted(slices.Values(undone))) {
		r.find(name, "it has rolled back changes to "+name)
	}
	r.noteList("the script changed these tables", changed)
	r.noteList(rolledBack, undone)
	return nil
}
