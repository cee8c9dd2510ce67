package main

import (
	"context"
	"io"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/apply"
	"everpage/cmd/rows/undo/plan"
)

// undoDestination is the server of --into.
type undoDestination struct {
	conn   *pgconn.PgConn
	config *pgconn.Config // of conn
	// missing is the error for the database of --into if that does not exist. conn is then in another one.
	missing error
}

func connectUndoDestination(ctx context.Context, conninfo string, stderr io.Writer) (*undoDestination, error) {
	const invalidCatalogName = "3D000"
	config, err := parseInto(conninfo, stderr)
	if err != nil {
		return nil, err
	}
	d := &undoDestination{config: config}
	d.conn, d.missing = connectPrimary(ctx, config, stderr)
	if sqlscript.State(d.missing) != invalidCatalogName {
		return d, d.missing
	}
	for _, name := range []string{"postgres", "template1"} {
		config.Database = name
		if d.conn, err = connectPrimary(ctx, config, stderr); err == nil {
			return d, nil
		}
	}
	return nil, d.missing
}

// rebuild restores a dropped database whose name is free. into is nil for a rehearsal.
func (u *undoFlags) rebuild(ctx context.Context, g *globals, outline *plan.Outline, into *undoDestination) (v undone, _ error) {
	if u.file != "" {
		return v, outline.RefuseDatabase("a script cannot create it, so use --into with --apply, or create the database first")
	}
	defer showElapsed(g, "copying the database")()
	p, err := plan.ReadRebuild(ctx, outline, u.planning)
	if err != nil {
		return v, err
	}
	rebuild, err := apply.NewRebuild(p, u.running)
	if err != nil {
		return v, err
	}
	v = undone{Mode: undoRehearsal, XIDs: outline.XIDs(), unscriptable: true}
	if into == nil {
		v.Report, err = rebuild.Rehearse(ctx)
		return v, err
	}
	v.Mode = undoApplied
	v.Report, err = rebuild.Apply(ctx, into.config)
	return v, err
}
