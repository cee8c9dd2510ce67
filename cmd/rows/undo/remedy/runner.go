package remedy

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/apply"
	"everpage/cmd/rows/undo/blocking"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file takes one request through the stages of an undo: it reads a plan, prepares its SQL program, and runs that.
// Plans are slow to read, so the runs of a command share them.

// Request is an undo with its flags.
type Request struct {
	Set      *rowchange.Set // the selected transactions
	Planning plan.Options   // the flags that affect the plan
	Running  apply.Options  // the flags that affect only a run of it
	// SkipTransactions leaves out the transactions that have a conflict, and those that they block. A row that can be
	// merged only in part then counts as a conflict.
	SkipTransactions bool
}

// Outcome is the result of a run. It is valid until its Runner is closed.
type Outcome struct {
	*report.Report
	Program *apply.Program
	XIDs    []pg.TransactionID // the transactions of the program

	request  Request
	verdicts map[*apply.Variant]*blocking.Verdicts // those that have been needed
}

// judge returns what the conflicts of the run mean for its transactions.
func (o *Outcome) judge(ctx context.Context) (*blocking.Verdicts, error) {
	return o.judgeVariant(ctx, o.Program.Variants()[0])
}

// judgeVariant is judge for any variant of the run.
func (o *Outcome) judgeVariant(ctx context.Context, variant *apply.Variant) (*blocking.Verdicts, error) {
	if known := o.verdicts[variant]; known != nil {
		return known, nil
	}
	verdicts, err := o.Program.JudgeTransactions(ctx, o.Report, variant)
	if err != nil {
		return nil, err
	}
	o.verdicts[variant] = &verdicts
	return &verdicts, nil
}

// bestVariant returns the first variant of a blocked run that has the fewest conflicts.
func (o *Outcome) bestVariant() *apply.Variant {
	return slices.MinFunc(o.Program.Variants(), func(a, b *apply.Variant) int { return cmp.Compare(a.Conflicts, b.Conflicts) })
}

// Runner runs the requests of one command. The caller closes it.
type Runner struct {
	Source      *rowchange.Source // reads the history, and starts clones
	Now         pageapi.Position  // up to which the history is read
	Destination *pgconn.PgConn    // the database to write; nil for a rehearsal
	// Hold keeps garbage collection away from the history up to a position while read runs.
	Hold func(ctx context.Context, to pageapi.Position, read func() error) error

	plans   []keptPlan
	reports []*report.Report // of all runs, for Close
}

func (r *Runner) onlyRehearses() bool { return r.Destination == nil }

// keptPlan is a plan with what it was read for.
type keptPlan struct {
	*plan.Plan
	set *rowchange.Set
	now pageapi.Position
}

// Close removes the temporary files of all runs.
func (r *Runner) Close() {
	for _, p := range r.plans {
		p.Close()
	}
	for _, result := range r.reports {
		result.Close()
	}
}

// mode says where a run takes place, and how far it goes.
type mode int

const (
	rehearsing  mode = iota // on a clone, where it writes and rolls back
	applying                // at the destination, where it commits
	forecasting             // at the destination, up to the writing of rows
)

// Run applies a request, or without a destination rehearses it. If the outcome is Blocked, it describes the whole selection.
func (r *Runner) Run(ctx context.Context, request Request) (*Outcome, error) {
	how := rehearsing
	if !r.onlyRehearses() {
		how = applying
	}
	o, err := r.run(ctx, request, how)
	if err != nil {
		return nil, err
	}
	// The undo may have committed, so a failed search must not fail the command.
	o.Notes = append(o.Notes, request.Set.Notes...)
	if err := o.Program.NameTransactions(ctx, o.Report); err != nil {
		o.Notes = append(o.Notes, "could not look up all later transactions: "+err.Error())
	}
	if o.Blocked() && request.SkipTransactions {
		o.Notes = append(o.Notes, "--skip-transactions leaves no transaction to undo")
	}

	// If rows in conflict were skipped and others written, the report names the transactions that are undone in part.
	if o.Skipped == 0 || !o.Writes() {
		return o, nil
	}
	verdicts, err := o.judge(ctx)
	if err != nil {
		o.Notes = append(o.Notes, "could not find out which transactions are undone in part, so all are named: "+err.Error())
		verdicts = &blocking.Verdicts{Split: o.XIDs}
	}
	o.PartlyUndone = verdicts.Split
	return o, nil
}

// run runs a request once, and goes on without the transactions in conflict if the request asks for that.
func (r *Runner) run(ctx context.Context, request Request, how mode) (*Outcome, error) {
	o, err := r.runOnce(ctx, request, how)
	if err != nil || !o.Blocked() || !request.SkipTransactions {
		return o, err
	}
	return r.skipTransactions(ctx, o, how)
}

// runOnce plans, prepares and runs the undo of all transactions in request.Set.
func (r *Runner) runOnce(ctx context.Context, request Request, how mode) (*Outcome, error) {
	p, err := r.planOf(ctx, request)
	if err != nil {
		return nil, err
	}
	o := &Outcome{XIDs: p.Outline.XIDs(), request: request, verdicts: map[*apply.Variant]*blocking.Verdicts{}}
	request.Running.WholeRows = request.SkipTransactions && request.Running.Merge
	execute := func(conn *pgconn.PgConn) (err error) {
		if o.Program, err = apply.Prepare(ctx, conn, p, request.Running); err != nil {
			return err
		}
		switch how {
		case rehearsing:
			o.Report, err = o.Program.Rehearse(ctx, conn)
		case applying:
			o.Report, err = o.Program.Apply(ctx, conn)
		case forecasting:
			o.Report, err = o.Program.Forecast(ctx, conn)
		}
		if err == nil {
			r.reports = append(r.reports, o.Report)
		}
		return err
	}
	if how == rehearsing {
		return o, p.OnClone(ctx, execute)
	}
	err = execute(r.Destination)
	const idle = 'I' // outside of a transaction
	if err != nil && r.Destination.TxStatus() != idle {
		_ = session.Exec(ctx, r.Destination, "ROLLBACK") // releases the locks; a session that is lost has none
	}
	return o, err
}

// Read reads the plan of an outline ahead of the runs that need it. The caller holds its history.
func (r *Runner) Read(ctx context.Context, outline *plan.Outline, options plan.Options) (*plan.Plan, error) {
	p, err := plan.Read(ctx, outline, options)
	if err != nil {
		return nil, err
	}
	r.plans = append(r.plans, keptPlan{p, outline.Set, r.Now})
	return p, nil
}

// planOf returns the plan for a request. It reuses one that has the same transactions, position and planning flags. The
// requests of one command differ only in the options that Request.flags spells, so no others are compared.
func (r *Runner) planOf(ctx context.Context, request Request) (*plan.Plan, error) {
	for _, p := range r.plans {
		sameFlags := slices.Equal(Request{Planning: p.Options}.flags(), Request{Planning: request.Planning}.flags())
		if sameFlags && p.now == r.Now && slices.Equal(p.set.Transactions, request.Set.Transactions) {
			return p.Plan, nil
		}
	}
	var p *plan.Plan
	err := r.Hold(ctx, pageapi.Position{Branch: request.Set.Branch, LSN: request.Set.Last().End}, func() error {
		outline, err := plan.NewOutline(ctx, r.Source, r.Now, request.Set)
		if err != nil {
			return err
		}
		if outline.Rebuilds() {
			return fmt.Errorf("the database of %s has been dropped in the meantime", report.Describe(outline.XIDs()))
		}
		p, err = r.Read(ctx, outline, request.Planning)
		return err
	})
	return p, err
}
