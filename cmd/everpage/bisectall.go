package main

import (
	"context"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/clone"
	"everpage/cmd/internal/rows/bisect"
	"everpage/cmd/internal/session"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// bisectAll finds every commit between two positions that changed the answer.
func bisectAll(ctx context.Context, g *globals, client *pageapi.Client, pool *clone.Pool, p *progress, first, last pageapi.Position, database, query string, w io.Writer) error {
	began, err := client.State(ctx, first)
	if err != nil {
		return err
	}
	line, err := client.Line(ctx, last)
	if err != nil {
		return err
	}
	records, err := client.Records(ctx, line, first.LSN)
	if err != nil {
		return err
	}
	found := []bisected{}
	err = bisect.All(ctx, bisect.Log{
		Look: func(ctx context.Context, at pg.LSN) (*bisect.Look, error) {
			return lookAt(ctx, pool, pageapi.Position{Branch: first.Branch, LSN: at}, database, query)
		},
		Next:  records.Next,
		Began: began.Cluster.Control.Copy.NextXID.XID(),
		Step: func(at pg.LSN) {
			p.show("searching", int64(at-first.LSN), int64(last.LSN-first.LSN), fmt.Sprintf("%d changes found", len(found)))
		},
	}, first.LSN, func(a bisect.Answer) error {
		found = append(found, bisectedOf(a))
		return nil
	})
	p.done()
	if err != nil {
		return fmt.Errorf("could not examine all commits: %w", err)
	}
	return g.print(w, found, func(w io.Writer) error {
		for _, f := range found {
			fmt.Fprintln(w, f)
		}
		_, err := fmt.Fprintf(w, "%s changed the result\n", count(len(found), "commit"))
		return err
	})
}

// readFiles lists the files that a transaction has read, by the locks that it holds on their tables, and those of the catalogs: a view or a column may become another one.
// What ANALYZE and the like write changes no answer.
const readFiles = `SELECT CASE WHEN reltablespace = 0 THEN dattablespace ELSE reltablespace END, CASE WHEN relisshared THEN 0 ELSE d.oid END, pg_relation_filenode(c.oid)
	FROM pg_class c, pg_database d
	WHERE datname = current_database() AND pg_relation_filenode(c.oid) IS NOT NULL AND (c.oid IN (SELECT relation FROM pg_locks WHERE pid = pg_backend_pid())
		OR relkind = 'r' AND relnamespace = 'pg_catalog'::regnamespace AND relname NOT IN ('pg_statistic', 'pg_statistic_ext_data', 'pg_depend', 'pg_shdepend', 'pg_description', 'pg_authid'))`

// lookAt runs the query as of a position, and finds out what its answer depends on.
func lookAt(ctx context.Context, pool *clone.Pool, at pageapi.Position, database, query string) (*bisect.Look, error) {
	look := &bisect.Look{On: map[pg.RelFileLocator]bool{}}
	return look, inside(ctx, pool, at, database, func(conn *pgconn.PgConn) (err error) {
		if look.Answer, err = answerOf(ctx, conn, query); err != nil {
			return err
		}
		rows := conn.ExecParams(ctx, readFiles, nil, nil, nil, nil).Read()
		for _, row := range rows.Rows {
			var f pg.RelFileLocator
			if _, err := fmt.Sscan(fmt.Sprintf("%s %s %s", row[0], row[1], row[2]), &f.Spc, &f.DB, &f.Rel); err != nil {
				return err
			}
			look.On[f] = true
		}
		look.Answer = session.Display(ctx, conn, look.Answer)
		return rows.Err
	})
}
