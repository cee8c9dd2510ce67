package main

import (
	"context"
	"fmt"
	"io"
	"math"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/apply"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/undoguard"
	"everpage/cmd/target"
)

// This file takes an undo through its stages: it makes the plan, and rehearses or applies it.

func (u *undoFlags) run(cmd *cobra.Command, g *globals) (err error) {
	ctx := cmd.Context()
	if u.planning.Tables, err = u.parseTables(u.tables); err != nil {
		return err
	}
	u.running.Merge = u.running.Merge || len(u.planning.AddBack) > 0
	u.running.Wait = g.timeout
	u.planning.Bin = u.on.like.Bin
	switch {
	case cmd.Flags().Changed("limit"):
		u.running.Limit = int(min(u.rows.limit, math.MaxInt32))
	case g.output == "table":
		u.running.Limit = 20
		u.running.Examples = 3
	default:
		u.running.Limit = -1
	}
	client, pool, err := u.on.connect(g)
	if err != nil {
		return err
	}
	defer client.Close()
	targets := g.targets(client, "undo")
	now, err := targets.Readable(ctx, target.Spec{Branch: u.span.Branch})
	if err != nil {
		return err
	}
	u.running.Stale = targets.Staleness()

	var into *undoDestination
	if u.apply {
		if into, err = connectUndoDestination(ctx, u.into, cmd.ErrOrStderr()); err != nil {
			return err
		}
		defer into.conn.Close(ctx)
		shared, err := undoguard.SharedUntil(ctx, client, now, into.conn)
		if err != nil {
			return err
		}
		u.running.Forked, now.LSN = shared < now.LSN, shared
	}

	source := &rowchange.Source{Pages: client, Clone: pool.Once}
	var p *plan.Plan
	err = u.withSet(ctx, g, targets, source, now.Branch, func(set *rowchange.Set) error {
		u.planning.Tables = plan.Qualify(ctx, source, set, u.planning.Tables)
		outline, err := plan.NewOutline(ctx, source, now, set)
		switch {
		case err != nil:
			return err
		case outline.Rebuilds():
			v, err := u.rebuild(ctx, g, outline, into)
			if err != nil {
				return err
			}
			return u.print(cmd, g, cmd.OutOrStdout(), v)
		case into != nil && into.missing != nil:
			return into.missing
		}
		progress, stop := showDiffProgress(g, new(atomic.Int64))
		defer stop()
		u.planning.Progress = progress
		p, err = plan.Read(ctx, outline, u.planning)
		return err
	})
	if p != nil {
		defer p.Close()
	}
	if err != nil || p == nil {
		return err
	}
	return u.runPlan(cmd, g, p, into)
}

// runPlan rehearses or applies a plan, and prints the report.
func (u *undoFlags) runPlan(cmd *cobra.Command, g *globals, p *plan.Plan, into *undoDestination) (err error) {
	ctx := cmd.Context()
	v, out := undone{Mode: undoRehearsal, XIDs: p.Outline.XIDs()}, cmd.OutOrStdout()
	if u.file == "-" {
		out = cmd.ErrOrStderr()
	}
	if u.apply {
		err = u.applyTo(ctx, g, p, into.conn, &v)
	} else {
		stop := showElapsed(g, "rehearsing on a clone")
		err = p.OnClone(ctx, func(conn *pgconn.PgConn) error { return u.rehearse(ctx, p, conn, &v, cmd.OutOrStdout()) })
		stop()
	}
	if v.Report != nil {
		defer v.Close()
	}
	if err != nil {
		return err
	}
	v.Notes = append(v.Notes, p.Outline.Set.Notes...)
	// The undo may have committed, so a failed search must not fail the command.
	if err := v.program.NameTransactions(ctx, v.Report); err != nil {
		v.Notes = append(v.Notes, "could not look up all later transactions: "+err.Error())
	}
	v.widen(ctx, p.Outline.Source, p.Outline.Set.Branch)
	if err := u.print(cmd, g, out, v); err != nil || !v.Blocked() {
		return err
	}
	return conflictError{fmt.Errorf("nothing was written: %s in conflict with later changes", count(int(v.ConflictCount), "row"))}
}

func (u *undoFlags) applyTo(ctx context.Context, g *globals, p *plan.Plan, conn *pgconn.PgConn, v *undone) error {
	defer showElapsed(g, "applying")()
	program, err := apply.Prepare(ctx, conn, p, u.running)
	if err != nil {
		return err
	}
	v.program = program
	if v.Report, err = program.Apply(ctx, conn); err == nil && !v.Blocked() {
		v.Mode = undoApplied
	}
	return err
}

// rehearse runs the undo on a clone. If that succeeds, it writes the script of --file.
func (u *undoFlags) rehearse(ctx context.Context, p *plan.Plan, conn *pgconn.PgConn, v *undone, stdout io.Writer) error {
	program, err := apply.Prepare(ctx, conn, p, u.running)
	if err != nil {
		return err
	}
	v.program = program
	if v.Report, err = program.Rehearse(ctx, conn); err != nil || v.Blocked() || u.file == "" {
		return err
	}
	v.Mode = undoScript
	if u.file == "-" {
		return program.WriteScript(stdout)
	}
	return writeNewFile(u.file, program.WriteScript)
}
