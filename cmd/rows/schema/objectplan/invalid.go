package objectplan

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/sortorder"
)

// InvalidIndex is one that pg_dump omits. It may have enforced uniqueness all the same, so users are told of it.
type InvalidIndex struct {
	index, table objectID
	Note         string // in the database's encoding
}

// InvalidIndexes lists those of a private clone's database.
func InvalidIndexes(ctx context.Context, conn *pgconn.PgConn) (list []InvalidIndex, _ error) {
	rows, err := session.Query(ctx, conn, `SELECT indexrelid, indrelid,
			format('index %s was invalid, so neither it nor a constraint on it is restored: %s', indexrelid::regclass, pg_get_indexdef(indexrelid))
		FROM pg_index JOIN pg_class c ON c.oid = indexrelid
		WHERE relkind = 'i' AND NOT indisvalid AND (`+sortorder.IsMarked+`) IS NOT TRUE ORDER BY 1`)
	if err != nil {
		return nil, err
	}
	for _, row := range rows {
		list = append(list, InvalidIndex{relationID(row[0]), relationID(row[1]), row[2]})
	}
	return list, nil
}

// noteInvalidIndexes names those that were destroyed.
func (r *Recovery) noteInvalidIndexes(ctx context.Context) error {
	invalid, err := InvalidIndexes(ctx, r.dump.source.conn)
	if err != nil {
		return err
	}
	for _, x := range invalid {
		for _, o := range r.Destroyed {
			if idOf(o.ID) == x.index {
				r.notes = append(r.notes, x.Note)
			}
		}
	}
	return nil
}

// noteInvalidIndexes names those of the selected relations.
func (r *restorer) noteInvalidIndexes(ctx context.Context, selected []objectID) error {
	invalid, err := InvalidIndexes(ctx, r.source.conn)
	if err != nil {
		return err
	}
	for _, x := range invalid {
		if slices.Contains(selected, x.table) {
			r.result.Notes = append(r.result.Notes, x.Note)
		}
	}
	return nil
}
