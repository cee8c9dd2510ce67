package objectplan

import (
	"context"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/compute/sortorder"
	"everpage/cmd/internal/session"
)

// This file reports the indexes that cannot return because they were invalid, as after a failed CREATE INDEX CONCURRENTLY.

// InvalidIndex is one that pg_dump omits. It may have enforced uniqueness all the same, so users are told of it.
type InvalidIndex struct {
	index objectID
	Note  string // in the database's encoding
}

// InvalidIndexes lists the invalid indexes of a private clone's database. It leaves out those that Everpage itself has
// marked invalid because of a different sort order; see package sortorder.
func InvalidIndexes(ctx context.Context, conn *pgconn.PgConn) (list []InvalidIndex, _ error) {
	rows, err := session.Query(ctx, conn, `SELECT indexrelid,
			format('index %s was invalid, so neither it nor a constraint on it is restored: %s', indexrelid::regclass, pg_get_indexdef(indexrelid))
		FROM pg_index JOIN pg_class c ON c.oid = indexrelid
		WHERE relkind = 'i' AND NOT indisvalid AND (`+sortorder.IsMarked+`) IS NOT TRUE ORDER BY 1`)
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		list = append(list, InvalidIndex{relationID(row[0]), row[1]})
	}
	return list, nil
}

// noteInvalidIndexes names those among the lost objects.
func (g *graph) noteInvalidIndexes(ctx context.Context, lost map[objectID]bool) error {
	invalid, err := InvalidIndexes(ctx, g.source.conn)
	if err != nil {
		return err
	}
	for _, x := range invalid {
		if lost[x.index] {
			g.notes = append(g.notes, x.Note)
		}
	}
	return nil
}
