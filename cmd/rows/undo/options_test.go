package undo_test

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/undo/apply"
	"everpage/cmd/rows/undo/plan"
	"everpage/pageapi/pgcatalog"
)

// undoOptions are those of both stages, as on the command line.
type undoOptions struct {
	// Of plan.Options.
	Tables            []pgcatalog.RelName
	Where             string
	Related           bool
	AddBack           []string
	TrustKeys         bool
	RevertDefinitions bool
	EmptyNewTables    bool
	Bin               string

	// Of apply.Options.
	Merge         bool
	SkipConflicts bool
	SettingsOf    string
	Limit         int
	Examples      int
	Stale         string
	Wait          time.Duration
}

// planned is a plan with the options of its next run.
type planned struct {
	*plan.Plan
	apply.Options
}

func readPlan(ctx context.Context, outline *plan.Outline, o undoOptions) (*planned, error) {
	p, err := plan.Read(ctx, outline, plan.Options{
		Tables:            o.Tables,
		Where:             o.Where,
		Related:           o.Related,
		AddBack:           o.AddBack,
		TrustKeys:         o.TrustKeys,
		RevertDefinitions: o.RevertDefinitions,
		EmptyNewTables:    o.EmptyNewTables,
		Bin:               o.Bin,
	})
	if err != nil {
		return nil, err
	}
	return &planned{p, apply.Options{
		Merge:         o.Merge,
		SkipConflicts: o.SkipConflicts,
		SettingsOf:    o.SettingsOf,
		Limit:         o.Limit,
		Examples:      o.Examples,
		Stale:         o.Stale,
		Wait:          o.Wait,
	}}, nil
}

func (p *planned) Prepare(ctx context.Context, conn *pgconn.PgConn) (*apply.Program, error) {
	return apply.Prepare(ctx, conn, p.Plan, p.Options)
}
