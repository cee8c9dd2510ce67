package masking

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5/pgconn"
)

// refreshViews computes the materialized views again. It empties all of them first, so one that reads another, even through
// a function, fails until that one is done. Foreign-data wrappers have no handler meanwhile, as their data is not masked.
func (r *run) refreshViews(ctx context.Context) error {
	views, err := r.relations(ctx, "relkind = 'm' AND relispopulated")
	for i := 0; i < len(views) && err == nil; i++ {
		err = r.owner.exec(ctx, "REFRESH MATERIALIZED VIEW %s WITH NO DATA", views[i])
	}
	if err != nil {
		return err
	}
	return r.override(ctx, "pg_foreign_data_wrapper", "fdwhandler", "0", func() error {
		for {
			var blocked []relation
			for _, view := range views {
				if err := r.owner.exec(ctx, "REFRESH MATERIALIZED VIEW %s", view); inputUnavailable(err) {
					blocked = append(blocked, view)
				} else if err != nil {
					return err
				}
			}
			if len(blocked) == len(views) {
				var names []string
				for _, view := range blocked {
					names = append(names, view.name)
				}
				r.noteList("materialized views that read foreign data or an unpopulated view were left unpopulated", names)
				return nil
			}
			views = blocked
		}
	})
}

// inputUnavailable reports whether a query has failed on an unpopulated view, a foreign table or a connection of dblink.
func inputUnavailable(err error) bool {
	const notInPrerequisiteState, unableToConnect = "55000", "08001"
	e, ok := errors.AsType[*pgconn.PgError](err)
	return ok && (e.Code == unableToConnect || e.Code == notInPrerequisiteState && (e.File == "execUtils.c" || e.File == "foreign.c"))
}
