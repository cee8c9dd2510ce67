package main

import (
	"fmt"
	"io"
	"math"
	"sync/atomic"

	"github.com/spf13/cobra"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/apply"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/remedy"
	"everpage/cmd/rows/undo/undoguard"
	"everpage/cmd/target"
	"everpage/cmd/target/relation"
	"everpage/pageapi"
)

// This file takes an undo through its stages: it makes the plan, and rehearses or applies it.

func (u *undoFlags) run(cmd *cobra.Command, g *globals) (err error) {
	ctx := cmd.Context()
	tables, err := u.parseTables(u.tables)
	if err != nil {
		return err
	}
	u.running.Merge = u.running.Merge || len(u.planning.AddBack) > 0
	u.running.Wait = g.timeout
	writes := u.apply || u.file != ""
	u.mustBeUnambiguous = writes && !cmd.Flags().Changed("branch")
	u.running.RefuseCasts = writes && !bool(u.acceptsCasts)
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
	var before pageapi.Position // the first of the transactions
	defer func() { err = g.locateDamage(cmd, pool, before, err) }()
	targets := g.targets(client, "undo")
	targets.AllowLag = true // the script compares each row with the server's
	now, err := targets.Readable(ctx, target.Spec{Branch: u.span.Branch})
	if err != nil {
		return err
	}
	u.planning.Tables, err = relation.ResolveAll(ctx, targets, now, tables)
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
	runner := &remedy.Runner{Source: source, Now: now, Hold: targets.WithHistory}
	defer runner.Close()
	if into != nil {
		runner.Destination = into.conn
	}
	var request *remedy.Request // nil for a database that is rebuilt
	err = u.withSet(cmd, g, targets, source, now.Branch, func(set *rowchange.Set) error {
		before = pageapi.Position{Branch: set.Branch, LSN: set.First().Start}
		u.planning.Tables = plan.Qualify(ctx, source, set, u.planning.Tables)
		outline, err := plan.NewOutline(ctx, source, now, set)
		switch {
		case err != nil:
			return err
		case outline.Rebuilds():
			v, err := u.rebuild(ctx, g, outline, into)
			if err != nil {
				return u.offerRolesToRebuild(cmd, g, err)
			}
			v.Notes = append(v.Notes, set.Notes...)
			return u.print(cmd, g, cmd.OutOrStdout(), v)
		case into != nil && into.missing != nil:
			return into.missing
		}
		progress, stop := showDiffProgress(g, new(atomic.Int64))
		defer stop()
		u.planning.Progress = progress
		request = &remedy.Request{Set: set, Planning: u.planning, Running: u.running, SkipTransactions: u.skipTransactions}
		_, err = runner.Read(ctx, outline, u.planning)
		return err
	})
	if err != nil || request == nil {
		return err
	}
	return u.runRequest(cmd, g, runner, *request)
}

// runRequest rehearses or applies the undo, and prints the report.
func (u *undoFlags) runRequest(cmd *cobra.Command, g *globals, runner *remedy.Runner, request remedy.Request) error {
	activity := "rehearsing on a clone"
	if u.apply {
		activity = "applying"
	}
	stop := showElapsed(g, activity)
	outcome, err := runner.Run(cmd.Context(), request)
	stop()
	if err != nil {
		return u.offerRoles(cmd, g, runner, request, err)
	}

	v := undone{Mode: undoRehearsal, XIDs: outcome.XIDs, Report: outcome.Report}
	switch {
	case v.Blocked():
		v.findOffers = func() { u.offerRemedies(cmd, g, runner, outcome) }
	case u.apply:
		v.Mode = undoApplied
	case u.file != "":
		v.Mode = undoScript
		if err := u.writeScript(cmd.OutOrStdout(), outcome.Program); err != nil {
			return err
		}
	}
	out := cmd.OutOrStdout()
	if u.file == "-" {
		out = cmd.ErrOrStderr()
	}
	if err := u.print(cmd, g, out, v); err != nil || !v.Blocked() {
		return err
	}
	return conflictError{fmt.Errorf("nothing was written: %s in conflict with later changes", count(int(v.ConflictCount), "row"))}
}

func (u *undoFlags) writeScript(stdout io.Writer, program *apply.Program) error {
	if u.file == "-" {
		return program.WriteScript(stdout)
	}
	return writeNewFile(u.file, program.WriteScript)
}
