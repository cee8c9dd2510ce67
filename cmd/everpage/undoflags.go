package main

import (
	"errors"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"everpage/cmd/rows/undo/apply"
	"everpage/cmd/rows/undo/plan"
)

// This file defines and checks the flags of undo.

// undoFlags are the flags of undo.
type undoFlags struct {
	selectionFlags
	planning   plan.Options
	running    apply.Options
	on         cloneFlags
	rows       rowFlags
	tables     []string
	file, into string
	apply      bool
	dryRun     bool

	skipTransactions bool
	acceptsCasts     castsFlag
}

// castsFlag is "--accept casts".
type castsFlag bool

func (c *castsFlag) define(f *pflag.FlagSet) {
	f.Func("accept", "with the value `casts`: write old values with only a cast, where no row shows what a later migration did to them",
		func(value string) error {
			if value != "casts" {
				return errors.New("the only value is casts")
			}
			*c = true
			return nil
		})
	commandLineOnly(f, "accept")
}

// define adds the flags to the command.
func (u *undoFlags) define(c *cobra.Command) {
	f := c.Flags()
	u.flags(f, "")
	branch := f.Lookup("branch")
	u.span.Branch, branch.DefValue, branch.Usage = "main", "main", branchUsage
	f.StringArrayVar(&u.tables, "table", nil, "undo only the changes to the table with this `name` (can be repeated)")
	f.StringVar(&u.planning.Where, "where", "", "with --table: undo only the rows that met this SQL `condition` before or after the transaction")
	f.BoolVar(&u.planning.Related, "related", false, "with --table: include the rows that depend on these by foreign keys, and the parents that they need")
	f.BoolVar(&u.running.Merge, "merge", false, "also revert the rows in which later updates changed none of the damaged columns")
	f.StringArrayVar(&u.planning.AddBack, "add-back", nil, "revert the numeric column `TABLE.COLUMN` by its difference; implies --merge (can be repeated)")
	f.BoolVar(&u.skipTransactions, "skip-transactions", false, "leave out the transactions that have a conflict, and those that they block")
	commandLineOnly(f, "skip-transactions")
	f.BoolVar(&u.running.SkipConflicts, "skip-conflicts", false, "leave the rows in conflict alone, and undo the others, even of the same transactions")
	f.BoolVar(&u.planning.TrustKeys, "trust-keys", false, "where the history cannot tell, assume that no key was reused or renumbered, and that the undo has not run")
	f.BoolVar(&u.planning.RevertDefinitions, "revert-definitions", false, "also revert replaced functions, views, policies, row security, defaults and triggers, and the renames of rolled-back migrations")
	f.BoolVar(&u.planning.EmptyNewTables, "empty-new-tables", false, "also delete the rows that the transactions inserted into tables that they created")
	f.StringVar(&u.running.SettingsOf, "settings-of", "", settingsOfUsage)
	f.StringVar(&u.file, "file", "", "write a script for psql to this `file` (-: standard output)")
	f.StringVar(&u.into, "into", "", "with --apply: `conninfo` of the database")
	f.BoolVar(&u.apply, "apply", false, "run the undo in the database of --into")
	f.BoolVar(&u.dryRun, "dry-run", false, "only rehearse the undo, which is the default")
	commandLineOnly(f, "dry-run")
	u.acceptsCasts.define(f)
	u.rows.flags(c)
	u.on.flags(f)
}

func (u *undoFlags) check(f *pflag.FlagSet) error {
	switch {
	case f.Changed("where") && strings.TrimSpace(u.planning.Where) == "":
		return errors.New("--where is empty (is a variable not set?); specify a condition, or omit it")
	case u.bySpan() && u.span.From == "":
		return errors.New("--touching and --kind require --from, such as --from '1 hour ago'")
	case !u.bySpan() && u.span.From+u.span.To != "":
		return errors.New("--from and --to require --touching or --kind, which select the transactions of the span")
	case !u.byID() && !u.bySpan():
		return errors.New(`a transaction ID or --xid is required, or --from with --touching; "everpage changes" lists transactions`)
	case u.dryRun && (u.apply || u.into != ""):
		return errors.New("--dry-run cannot be used with --into or --apply: it rehearses on a clone, and they write to a database")
	case u.file != "" && (u.into != "" || u.apply):
		return errors.New("specify either a script with --file, or a database with --into and --apply")
	case u.skipTransactions && u.running.SkipConflicts:
		return errors.New("specify either --skip-transactions, which keeps transactions whole, or --skip-conflicts")
	case u.apply && u.into == "":
		return errors.New("--apply requires --into")
	case u.into != "" && !u.apply:
		return errors.New("--into requires --apply, which writes to that database; omit both to rehearse on a clone")
	case len(u.tables) == 0 && (u.planning.Where != "" || u.planning.Related):
		return errors.New("--where and --related require --table")
	case len(u.tables)+len(u.Touching) == 0 && u.Database != "":
		return errors.New("--database requires --table or --touching")
	case slices.ContainsFunc(u.planning.AddBack, func(name string) bool { return !strings.Contains(strings.Trim(name, ". "), ".") }):
		return errors.New("--add-back takes TABLE.COLUMN")
	}
	return nil
}
