package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/internal/hint"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/changelist"
	"everpage/cmd/rows/undo"
	"everpage/cmd/rows/undo/undoguard"
	"everpage/cmd/target"
	"everpage/wal/pg"
)

// The modes of undo.
const (
	undoRehearsal = "rehearsal"
	undoScript    = "script"
	undoApplied   = "applied"
)

// undone is what undo prints.
type undone struct {
	Mode string // a run that conflicts stop was a rehearsal
	XIDs []pg.TransactionID
	*undo.Report
	unscriptable bool

	wider changelist.Selection // XIDs with ParentsDeletedBy
}

// undoFlags are the flags of undo.
type undoFlags struct {
	undo.Options
	selectionFlags
	on         cloneFlags
	rows       rowFlags
	tables     []string
	file, into string
	apply      bool
}

func newUndo(g *globals) *cobra.Command {
	var u undoFlags
	c := &cobra.Command{
		Use:   "undo {[--xid] XID | --episode CODE | --from T [--to T] --touching TABLE} [--file FILE | --into CONNINFO --apply]",
		Short: "Revert transactions and keep later work",
		Long: `Revert the rows that transactions changed, restore the objects that they dropped, and keep all other
work. Objects that they created stay. "everpage changes" prints the command for an accident.

By default the undo is rehearsed on a clone of the latest state, and nothing is changed. --file
writes it as a script for psql; --into with --apply runs it. Either way it is one transaction that
locks the rows, checks for conflicts, writes and verifies. Triggers do not fire, but all constraints
are checked. A dropped database is built again, or refilled if its name exists again.

` + selectionHelp + `

--table and --where narrow what is written. --related adds the rows that depend on those by foreign
keys, and the parents that they need. Changes whose undo still stands are not undone again.

A row that a later transaction changed, or that a constraint keeps from being reverted, is a
conflict. Then nothing is written, and the exit code is 7. --merge reverts the columns that no other
transaction wrote. --add-back reverts a counter by its difference. --skip-conflicts leaves out what
remains in conflict, and the objects that cannot be restored.

The history cannot show changes to unlogged and foreign tables: if the database has any, the undo
warns that it may be incomplete.

` + momentHelp,
		Example: `  # Rehearse, then apply
  everpage undo 4711
  everpage undo 4711 --into 'host=db.example user=postgres dbname=shop' --apply

  # Write a script that undoes two transactions
  everpage undo --xid 4711 --xid 4712 --file undo.sql

  # Undo a job that deleted users in many transactions
  everpage undo --from 09:00 --to 09:10 --touching users --kind delete

  # Bring back one customer, in all tables
  everpage undo 4711 --table tenants --where 'id = 7' --related

  # Undo some rows only, including those that were updated since
  everpage undo --xid 4711 --table orders --where 'customer_id <> 7' --merge`,
		Args: argumentsFor("xid"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := u.parse(); err != nil {
				return err
			} else if err := u.check(cmd.Flags()); err != nil {
				return usageError{err}
			}
			err := u.run(cmd, g)
			if _, ok := errors.AsType[undo.Refusal](err); ok {
				return fmt.Errorf("%w%s", err, u.inherited(cmd, g))
			}
			return err
		},
	}
	f := c.Flags()
	u.flags(f, "")
	branch := f.Lookup("branch")
	u.span.Branch, branch.DefValue, branch.Usage = "main", "main", branchUsage
	f.StringArrayVar(&u.tables, "table", nil, "undo only the changes to the table with this `name` (can be repeated)")
	f.StringVar(&u.Where, "where", "", "with --table: undo only the rows that met this SQL `condition` before or after the transaction")
	f.BoolVar(&u.Related, "related", false, "with --table: include the rows that depend on these by foreign keys, and the parents that they need")
	f.BoolVar(&u.Merge, "merge", false, "in rows that were updated since, revert the columns that no other transaction wrote")
	f.StringArrayVar(&u.AddBack, "add-back", nil, "revert the numeric column `TABLE.COLUMN` by its difference; implies --merge (can be repeated)")
	f.BoolVar(&u.SkipConflicts, "skip-conflicts", false, "leave the rows in conflict alone, and undo the others")
	f.BoolVar(&u.TrustKeys, "trust-keys", false, "where the history cannot tell, assume that no key was reused or renumbered, and that the undo has not run")
	f.BoolVar(&u.RevertDefinitions, "revert-definitions", false, "also revert replaced functions, views, policies, row security, defaults and triggers")
	f.BoolVar(&u.EmptyNewTables, "empty-new-tables", false, "also delete the rows that the transactions inserted into tables that they created")
	f.StringVar(&u.SettingsOf, "settings-of", "", settingsOfUsage)
	f.StringVar(&u.file, "file", "", "write a script for psql to this `file` (-: standard output)")
	f.StringVar(&u.into, "into", "", "with --apply: `conninfo` of the database")
	f.BoolVar(&u.apply, "apply", false, "run the undo in the database of --into")
	u.rows.flags(c)
	u.on.flags(f)
	return c
}

func (u *undoFlags) check(f *pflag.FlagSet) error {
	switch {
	case f.Changed("where") && strings.TrimSpace(u.Where) == "":
		return errors.New("--where is empty (is a variable not set?); specify a condition, or omit it")
	case u.bySpan() && u.span.From == "":
		return errors.New("--touching and --kind require --from, such as --from '1 hour ago'")
	case !u.bySpan() && u.span.From+u.span.To != "":
		return errors.New("--from and --to require --touching or --kind, which select the transactions of the span")
	case !u.byID() && !u.bySpan():
		return errors.New(`a transaction ID or --xid is required, or --from with --touching; "everpage changes" lists transactions`)
	case u.file != "" && (u.into != "" || u.apply):
		return errors.New("specify either a script with --file, or a database with --into and --apply")
	case u.apply && u.into == "":
		return errors.New("--apply requires --into")
	case u.into != "" && !u.apply:
		return errors.New("--into requires --apply, which writes to that database; omit both to rehearse on a clone")
	case len(u.tables) == 0 && (u.Where != "" || u.Related):
		return errors.New("--where and --related require --table")
	case len(u.tables)+len(u.Touching) == 0 && u.Database != "":
		return errors.New("--database requires --table or --touching")
	case slices.ContainsFunc(u.AddBack, func(name string) bool { return !strings.Contains(strings.Trim(name, ". "), ".") }):
		return errors.New("--add-back takes TABLE.COLUMN")
	}
	return nil
}

// inherited returns the flags by which a suggested command reaches the same lineage.
func (u *undoFlags) inherited(cmd *cobra.Command, g *globals) string {
	if u.span.Branch == "main" {
		return g.inheritedFlags(cmd)
	}
	return g.inheritedFlags(cmd) + " --branch " + hint.Quote(u.span.Branch)
}

func (u *undoFlags) run(cmd *cobra.Command, g *globals) (err error) {
	ctx := cmd.Context()
	if u.Tables, err = u.parseTables(u.tables); err != nil {
		return err
	}
	u.Merge = u.Merge || len(u.AddBack) > 0
	u.Wait = g.timeout
	u.Bin = u.on.like.Bin
	switch {
	case cmd.Flags().Changed("limit"):
		u.Limit = int(min(u.rows.limit, math.MaxInt32))
	case g.output == "table":
		u.Limit = 20
		u.Examples = 3
	default:
		u.Limit = -1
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
	u.Stale = targets.Staleness()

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
		u.Forked, now.LSN = shared < now.LSN, shared
	}

	source := &rowchange.Source{Pages: client, Clone: pool.Once}
	var plan *undo.Plan
	err = u.withSet(ctx, g, targets, source, now.Branch, func(set *rowchange.Set) error {
		u.Tables = undo.Qualify(ctx, source, set, u.Tables)
		outline, err := undo.NewOutline(ctx, source, now, set)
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
		u.Progress = progress
		plan, err = undo.Read(ctx, outline, u.Options)
		return err
	})
	if plan != nil {
		defer plan.Close()
	}
	if err != nil || plan == nil {
		return err
	}
	return u.runPlan(cmd, g, plan, into)
}

// runPlan rehearses or applies a plan, and prints the report.
func (u *undoFlags) runPlan(cmd *cobra.Command, g *globals, plan *undo.Plan, into *undoDestination) (err error) {
	ctx := cmd.Context()
	v, out := undone{Mode: undoRehearsal, XIDs: plan.XIDs()}, cmd.OutOrStdout()
	if u.file == "-" {
		out = cmd.ErrOrStderr()
	}
	if u.apply {
		err = u.applyTo(ctx, g, plan, into.conn, &v)
	} else {
		stop := showElapsed(g, "rehearsing on a clone")
		err = plan.OnClone(ctx, func(conn *pgconn.PgConn) error { return u.rehearse(ctx, plan, conn, &v, cmd.OutOrStdout()) })
		stop()
	}
	if v.Report != nil {
		defer v.Close()
	}
	if err != nil {
		return err
	}
	v.Notes = append(v.Notes, plan.Set.Notes...)
	// The undo may have committed, so a failed search must not fail the command.
	if err := plan.NameTransactions(ctx, v.Report); err != nil {
		v.Notes = append(v.Notes, "could not look up all later transactions: "+err.Error())
	}
	v.widen(ctx, plan.Source, plan.Set.Branch)
	if err := u.print(cmd, g, out, v); err != nil || !v.Blocked() {
		return err
	}
	return conflictError{fmt.Errorf("nothing was written: %s in conflict with later changes", count(int(v.ConflictCount), "row"))}
}

func (u *undoFlags) applyTo(ctx context.Context, g *globals, plan *undo.Plan, conn *pgconn.PgConn, v *undone) error {
	defer showElapsed(g, "applying")()
	program, err := plan.Prepare(ctx, conn)
	if err != nil {
		return err
	}
	if v.Report, err = program.Apply(ctx, conn); err == nil && !v.Blocked() {
		v.Mode = undoApplied
	}
	return err
}

// rehearse runs the undo on a clone. If that succeeds, it writes the script of --file.
func (u *undoFlags) rehearse(ctx context.Context, plan *undo.Plan, conn *pgconn.PgConn, v *undone, stdout io.Writer) error {
	program, err := plan.Prepare(ctx, conn)
	if err != nil {
		return err
	}
	if v.Report, err = program.Rehearse(ctx, conn); err != nil || v.Blocked() || u.file == "" {
		return err
	}
	if v.Mode = undoScript; u.file == "-" {
		return program.WriteScript(stdout)
	}
	return writeNewFile(u.file, program.WriteScript)
}

func (u *undoFlags) print(cmd *cobra.Command, g *globals, w io.Writer, v undone) error {
	steps := u.nextSteps(cmd, g, v)
	for _, s := range steps {
		v.Next = append(v.Next, s.commands...)
	}
	switch g.output {
	case "json":
		if u.file != "-" { // or else standard error is the JSON
			defer v.PrintWarning(cmd.ErrOrStderr())
		}
		return v.PrintJSON(w, v.Mode, v.XIDs)
	case "csv":
		defer v.PrintWarning(cmd.ErrOrStderr())
		if err := v.PrintCSV(w, u.rows.protectFormulas, cmd.ErrOrStderr()); err != nil {
			return err
		}
		for _, note := range v.Notes {
			fmt.Fprintln(cmd.ErrOrStderr(), "note:", rowout.Escape(note))
		}
		return nil
	}

	what, rows := undo.Describe(v.XIDs), count(int(v.Rows()), "row")
	if len(v.Restored) > 0 {
		rows += " and " + count(len(v.Restored), "object")
	}
	switch {
	case v.Blocked():
		fmt.Fprintf(w, "The undo of %s is in conflict with later changes.\n", what)
	case !v.Writes() && v.AlreadyUndone > 0:
		fmt.Fprintf(w, "Nothing is left to undo of %s: %s undone already.\n", what, count(int(v.AlreadyUndone), "row"))
	case v.UndoXID != 0:
		fmt.Fprintf(w, "Undid %s in transaction %d: %s written.\n", what, v.UndoXID, rows)
	case v.Mode == undoApplied:
		fmt.Fprintf(w, "The undo of %s wrote nothing.\n", what)
	default:
		fmt.Fprintf(w, "Rehearsed the undo of %s on a clone: it writes %s. The database is not changed.\n", what, rows)
	}
	v.PrintWarning(w)
	if err := v.Print(w); err != nil {
		return err
	}
	if v.Mode != undoApplied && v.Writes() {
		v.PrintLocks(w)
	}
	for _, s := range steps {
		fmt.Fprintf(w, "\n%s\n", s.text)
		for _, command := range s.commands {
			fmt.Fprintln(w, " ", command)
		}
	}
	return nil
}

// nextStep is advice, with the commands that follow it.
type nextStep struct {
	text     string
	commands []string
}

func (u *undoFlags) nextSteps(cmd *cobra.Command, g *globals, v undone) (steps []nextStep) {
	add := func(text string, commands ...string) { steps = append(steps, nextStep{text, commands}) }
	again, unreverted := u.repeat(cmd, u.Selection)+g.selection(), v.Unreverted
	steps = loadSteps(again, v)
	if len(v.ParentsDeletedBy) > 0 {
		steps = append(steps, u.widerUndo(cmd, g, v))
	}
	m := v.WithMerge
	if v.Blocked() && m != nil && m.Merged > 0 {
		text := "--merge merges " + count(int(m.Merged), "row")
		unreverted = m.Unreverted
		if m.PartlyMerged > 0 {
			text += fmt.Sprintf(", %d of them only in part", m.PartlyMerged)
		}
		add(fmt.Sprintf("%s, and leaves %d in conflict:", text, m.Conflicts), again+" --merge")
	} else if v.Blocked() && m != nil {
		unreverted = m.Unreverted
		add("--merge resolves none of the conflicts.")
	}
	if v.Blocked() && v.Unseen > 0 {
		add(fmt.Sprintf("If keys are never reused, this also merges %s written after the history's end:", count(int(v.Unseen), "row")),
			strings.TrimSuffix(again, " --merge")+" --merge --trust-keys --into CONNINFO --apply")
	}
	var counters string
	for _, c := range unreverted {
		if c.AddBack != "" {
			counters += " --add-back " + hint.QuoteName(c.AddBack)
		}
	}
	if counters != "" {
		add("If these columns are counters, --add-back reverts them by their difference:", again+counters)
	}
	for _, command := range v.Rescue {
		add("To recover the values that do not fit:", rowout.Escape(command)+u.inherited(cmd, g))
	}
	switch {
	case v.Blocked() && !v.Writes():
		add("--skip-conflicts undoes no row.")
	case v.Blocked():
		add(fmt.Sprintf("--skip-conflicts undoes %s, and leaves %d alone:", count(int(v.Rows()), "row"), v.ConflictCount), again+" --skip-conflicts")
	case v.Mode == undoScript && u.file != "-":
		add("Wrote the script. To run it:", fmt.Sprintf("psql -X -f %s %s", hint.Quote(u.file), hint.QuoteName(psqlDatabase(v.Database))))
	case v.Mode == undoRehearsal && v.Writes() && v.unscriptable:
		add("To apply it as a superuser:", again+" --into CONNINFO --apply")
	case v.Mode == undoRehearsal && v.Writes():
		add("To apply it as a superuser, or to write a script:", again+" --into CONNINFO --apply", again+" --file undo.sql")
		if g.branch != "" {
			add(fmt.Sprintf(`"everpage branch url %s" prints the branch's CONNINFO.`, g.branch))
		}
	}
	return append(steps, optionalSteps(again, v)...)
}

// widen sets v.wider. If it cannot get a code, the list of IDs selects the same.
func (v *undone) widen(ctx context.Context, source *rowchange.Source, branch uint32) {
	if len(v.ParentsDeletedBy) == 0 {
		return
	}
	v.wider = changelist.Selection{XIDs: slices.Concat(v.XIDs, v.ParentsDeletedBy)}
	set, err := source.Select(ctx, rowchange.Selection{XIDs: v.wider.XIDs, Branch: branch})
	if err != nil {
		return
	}
	if short, err := changelist.SelectionOf(ctx, source.Pages, set); err == nil {
		v.wider = short
	}
}

// widerUndo offers to include the transactions that deleted the missing parents.
func (u *undoFlags) widerUndo(cmd *cobra.Command, g *globals, v undone) nextStep {
	text := "The missing parents were deleted by " + undo.Describe(v.ParentsDeletedBy) + "."
	command := u.repeat(cmd, v.wider) + g.selection()
	if len(u.tables) > 0 && !u.Related {
		command += " --related"
	}
	return nextStep{text + " If that was part of the accident:", []string{command}}
}

// loadSteps offers the flags for conflicts with loaded rows.
func loadSteps(again string, v undone) []nextStep {
	switch {
	case v.Blocked() && v.InNewTables > 0:
		text := "The transactions loaded " + count(int(v.InNewTables), "row") + " into new tables. To delete those too:"
		return []nextStep{{text, []string{again + " --empty-new-tables"}}}
	case v.Blocked() && v.Unproven > 0:
		text := "If the loaded rows are an older copy of this database, in which each key means the same row:"
		return []nextStep{{text, []string{again + " --trust-keys"}}}
	}
	return nil
}

// optionalSteps offers the flags that undo what is kept by default.
func optionalSteps(again string, v undone) (steps []nextStep) {
	if v.Blocked() {
		return nil
	}
	if n := len(v.Redefined); n > 0 {
		steps = append(steps, nextStep{"To also revert " + count(n, "replaced definition") + ":", []string{again + " --revert-definitions"}})
	}
	if n := int(v.InNewTables); n > 0 {
		steps = append(steps, nextStep{"To also delete " + count(n, "row") + " from the new tables:", []string{again + " --empty-new-tables"}})
	}
	return steps
}

// psqlDatabase returns the argument for a database, whose name psql might take for an option or a connection string.
func psqlDatabase(name string) string {
	if !strings.ContainsAny(name, "=:") && !strings.HasPrefix(name, "-") {
		return name
	}
	return "dbname='" + strings.NewReplacer(`\`, `\\`, "'", `\'`).Replace(name) + "'"
}

// repeat returns the command line that rehearses the undo of a selection with the same flags. It omits --into, which may hold a
// password, --output, what the environment sets, and the source or branch.
func (u *undoFlags) repeat(cmd *cobra.Command, selection changelist.Selection) string {
	selection.Database = ""
	line := cmd.CommandPath() + " " + selection.String()
	omitted := []string{"xid", "episode", "from", "to", "touching", "kind", "matching", "source", "into", "apply", "file", "output"}
	if u.Database != "" && len(u.tables)+len(selection.Touching) == 0 {
		omitted = append(omitted, "database")
	}
	cmd.Flags().Visit(func(f *pflag.Flag) {
		values := []string{f.Value.String()}
		if list, ok := f.Value.(pflag.SliceValue); ok {
			values = list.GetSlice()
		}
		_, inherited, ok := fromEnv(f.Name)
		switch {
		case ok && inherited == f.Value.String(), !f.Changed, slices.Contains(omitted, f.Name):
		case f.Value.Type() == "bool":
			line += strings.TrimSuffix(" --"+f.Name+"="+values[0], "=true")
		default:
			for _, value := range values {
				line += " --" + f.Name + " " + hint.QuoteName(value)
			}
		}
	})
	return line
}
