package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/relation"
	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowout"
	"everpage/cmd/internal/rows/undo"
	"everpage/cmd/internal/target"
	"everpage/pageapi/pgcatalog"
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
}

// undoFlags are the flags of undo.
type undoFlags struct {
	undo.Options
	on                           cloneFlags
	rows                         rowFlags
	xids, tables                 []string
	database, branch, file, into string
	apply                        bool
}

// targetList is a repeatable flag that counts as empty if one of its values is.
type targetList struct {
	pflag.Value
	pflag.SliceValue
}

func (l targetList) String() string {
	if slices.Contains(l.GetSlice(), "") {
		return ""
	}
	return strings.Join(l.GetSlice(), ",")
}

func newUndo(g *globals) *cobra.Command {
	var u undoFlags
	c := &cobra.Command{
		Use:   "undo [--xid] XID [--table T [--where W]] [--file FILE | --into CONNINFO --apply]",
		Short: "Revert a transaction and keep later work",
		Long: `Revert the rows that a transaction changed, and keep all later work. By default the undo is
rehearsed on a clone of the latest state, and nothing is changed. --file writes it as a script for
psql; --into with --apply runs it. Either way it is one transaction that locks the rows, checks for
conflicts, writes and verifies. Triggers do not fire, but all constraints are checked.

A row that a later transaction changed, or that a constraint keeps from being reverted, is a
conflict. Then nothing is written, and the exit code is 7. --merge reverts the columns that still
hold the transaction's values and keeps the others. --skip-conflicts leaves the remaining ones.

DDL other than TRUNCATE is not undone; see "everpage rescue". The history cannot show changes to
unlogged and foreign tables: if the database has any, the undo warns that it may be incomplete.`,
		Example: `  # Rehearse, then apply
  everpage undo 4711
  everpage undo 4711 --into 'host=db.example user=postgres dbname=shop' --apply

  # Write a script that undoes two transactions
  everpage undo --xid 4711 --xid 4712 --file undo.sql

  # Undo some rows only, including those that were updated since
  everpage undo --xid 4711 --table orders --where 'customer_id <> 7' --merge`,
		Args: argumentsFor("xid"),
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := u.check(cmd.Flags()); err != nil {
				return usageError{err}
			}
			err := u.run(cmd, g)
			if _, ok := errors.AsType[undo.Refusal](err); ok {
				flags := g.inheritedFlags(cmd)
				if u.branch != "main" {
					flags += " --branch " + hint.Quote(u.branch)
				}
				return fmt.Errorf("%w%s", err, flags)
			}
			return err
		},
	}
	f := c.Flags()
	f.StringArrayVar(&u.xids, "xid", nil, "`ID` of the transaction to undo (can be repeated)")
	xid := f.Lookup("xid")
	xid.Value, xid.DefValue = targetList{xid.Value, xid.Value.(pflag.SliceValue)}, ""
	f.StringArrayVar(&u.tables, "table", nil, "undo only the changes to the table with this `name` (can be repeated)")
	f.StringVar(&u.database, "database", "", "`name` of the database of --table, if several databases have such a table")
	f.StringVar(&u.Where, "where", "", "with --table: undo only the rows that met this SQL `condition` before or after the transaction")
	f.StringVar(&u.branch, "branch", "main", branchUsage)
	f.BoolVar(&u.Merge, "merge", false, "in rows that were updated since, revert the columns that still hold the transaction's values")
	f.BoolVar(&u.SkipConflicts, "skip-conflicts", false, "leave the rows in conflict alone, and undo the others")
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
	case len(u.xids) == 0:
		return errors.New(`a transaction ID or --xid is required; "everpage changes" lists transactions`)
	case u.file != "" && (u.into != "" || u.apply):
		return errors.New("specify either a script with --file, or a database with --into and --apply")
	case u.apply && u.into == "":
		return errors.New("--apply requires --into")
	case u.into != "" && !u.apply:
		return errors.New("--into requires --apply, which writes to that database; omit both to rehearse on a clone")
	case len(u.tables) == 0 && (u.Where != "" || u.database != ""):
		return errors.New("--where and --database require --table")
	}
	return nil
}

// selection parses --xid and --table.
func (u *undoFlags) selection() (xids []pg.TransactionID, tables []pgcatalog.RelName, err error) {
	for text := range strings.SplitSeq(strings.Join(u.xids, ","), ",") {
		wanted, err := target.Spec{XID: strings.TrimSpace(text)}.Parse()
		if err != nil {
			return nil, nil, err
		}
		if wanted.XID == nil {
			return nil, nil, usageError{errors.New("--xid is empty (is a variable not set?)")}
		}
		xids = append(xids, *wanted.XID)
	}
	for _, text := range u.tables {
		which, err := relation.ParseName(text, u.database)
		if err != nil {
			return nil, nil, err
		}
		tables = append(tables, which)
	}
	return xids, tables, nil
}

func (u *undoFlags) run(cmd *cobra.Command, g *globals) error {
	ctx := cmd.Context()
	xids, tables, err := u.selection()
	if err != nil {
		return err
	}
	switch {
	case cmd.Flags().Changed("limit"):
		u.Limit = int(min(u.rows.limit, math.MaxInt32))
	case g.output == "table":
		u.Limit = 20
	default:
		u.Limit = -1
	}
	client, pool, err := u.on.connect(g)
	if err != nil {
		return err
	}
	defer client.Close()
	targets := g.targets(client, "undo")
	now, err := targets.Readable(ctx, target.Spec{Branch: u.branch})
	if err != nil {
		return err
	}

	progress := newProgress(os.Stderr, g.quiet)
	defer progress.done()
	source := &rowchange.Source{Pages: client, Clone: pool.Once}
	var input *undo.Plan
	err = targets.WithHistory(ctx, now, func() (err error) {
		set, err := source.Select(ctx, rowchange.Selection{Branch: now.Branch, XIDs: xids})
		if err != nil {
			return err
		}
		outline, err := undo.NewOutline(ctx, source, now, set)
		if err != nil {
			return err
		}
		u.Tables, u.Wait = tables, g.timeout
		input, err = undo.Read(ctx, outline, u.Options)
		return err
	})
	if input != nil {
		defer input.Close()
	}
	if err != nil {
		return err
	}
	progress.done()

	v, out := undone{Mode: undoRehearsal, XIDs: input.XIDs()}, cmd.OutOrStdout()
	if u.file == "-" {
		out = cmd.ErrOrStderr()
	}
	if u.apply {
		err = u.applyTo(ctx, g, input, &v, cmd.ErrOrStderr())
	} else {
		stop := showElapsed(g, "rehearsing on a clone")
		err = input.OnClone(ctx, func(conn *pgconn.PgConn) error { return u.rehearse(ctx, input, conn, &v, cmd.OutOrStdout()) })
		stop()
	}
	if v.Report != nil {
		defer v.Close()
	}
	if err != nil {
		return err
	}
	// The undo may have committed, so a failed search must not fail the command.
	if err := input.NameTransactions(ctx, v.Report); err != nil {
		v.Notes = append(v.Notes, "could not look up all later transactions: "+err.Error())
	}
	if err := u.print(cmd, g, out, v); err != nil || !v.Blocked() {
		return err
	}
	return conflictError{fmt.Errorf("nothing was written: %s in conflict with later changes", count(int(v.ConflictCount), "row"))}
}

func (u *undoFlags) applyTo(ctx context.Context, g *globals, input *undo.Plan, v *undone, stderr io.Writer) error {
	conn, err := connectInto(ctx, u.into, stderr)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	defer showElapsed(g, "applying")()
	program, err := input.Prepare(ctx, conn)
	if err != nil {
		return err
	}
	if v.Report, err = program.Apply(ctx, conn); err == nil && !v.Blocked() {
		v.Mode = undoApplied
	}
	return err
}

// rehearse runs the undo on a clone. If that succeeds, it writes the script of --file.
func (u *undoFlags) rehearse(ctx context.Context, input *undo.Plan, conn *pgconn.PgConn, v *undone, stdout io.Writer) error {
	program, err := input.Prepare(ctx, conn)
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
	switch {
	case v.Blocked():
		fmt.Fprintf(w, "The undo of %s is in conflict with later changes.\n", what)
	case v.UndoXID != 0:
		fmt.Fprintf(w, "Undid %s in transaction %d: %s written.\n", what, v.UndoXID, rows)
	case v.Mode == undoApplied:
		fmt.Fprintf(w, "Undid %s: %s written.\n", what, rows)
	default:
		fmt.Fprintf(w, "Rehearsed the undo of %s on a clone: it writes %s. The database is not changed.\n", what, rows)
	}
	v.PrintWarning(w)
	if err := v.Print(w); err != nil {
		return err
	}
	again := repeatUndo(cmd) + g.selection()
	switch {
	case v.Blocked():
		if m := v.WithMerge; m != nil && m.Merged > 0 {
			fmt.Fprintf(w, "\n--merge merges %s, and leaves %d in conflict:\n  %s --merge\n", count(int(m.Merged), "row"), m.Conflicts, again)
		} else if m != nil {
			fmt.Fprintln(w, "\n--merge resolves none of the conflicts.")
		}
		if v.Rows() == 0 {
			fmt.Fprintln(w, "\n--skip-conflicts undoes no row. If the transaction was undone already, nothing is left to do.")
			break
		}
		fmt.Fprintf(w, "\n--skip-conflicts undoes %s, and leaves %d alone:\n  %s --skip-conflicts\n", rows, v.ConflictCount, again)
	case v.Mode == undoScript && u.file != "-":
		fmt.Fprintf(w, "\nWrote the script. To run it:\n  psql -X -f %s %s\n", hint.Quote(u.file), hint.Quote(v.Database))
	case v.Mode == undoRehearsal && v.Rows() > 0:
		fmt.Fprintf(w, "\nTo apply it as a superuser, or to write a script:\n  %[1]s --into CONNINFO --apply\n  %[1]s --file undo.sql\n", again)
		if g.branch != "" {
			fmt.Fprintf(w, "\"everpage branch url %s\" prints the branch's CONNINFO.\n", g.branch)
		}
	}
	return nil
}

// repeatUndo returns the command line that rehearses the same undo. It omits --into, which may hold a password,
// what the environment sets, and the source or branch.
func repeatUndo(cmd *cobra.Command) string {
	line := cmd.CommandPath()
	for _, first := range []bool{true, false} {
		cmd.Flags().Visit(func(f *pflag.Flag) {
			values := []string{f.Value.String()}
			if list, ok := f.Value.(pflag.SliceValue); ok {
				values = list.GetSlice()
			}
			_, inherited, ok := fromEnv(f.Name)
			switch {
			case ok && inherited == f.Value.String(), f.Name == "source", !f.Changed:
			case first != (f.Name == "xid"), f.Name == "into", f.Name == "apply", f.Name == "file":
			case f.Value.Type() == "bool":
				line += strings.TrimSuffix(" --"+f.Name+"="+values[0], "=true")
			default:
				for _, value := range values {
					line += " --" + f.Name + " " + hint.Quote(value)
				}
			}
		})
	}
	return line
}
