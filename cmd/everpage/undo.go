package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"everpage/cmd/rows/undo/plan"
)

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
conflict. Then nothing is written, the exit code is 7, and up to three ways to continue are printed.
--merge also reverts the rows in which later updates changed none of the damaged columns. --add-back
reverts a counter by its difference. --skip-transactions leaves out each transaction that still has
a conflict, with the earlier ones that it blocks, and undoes the others. --skip-conflicts instead
leaves out single rows, and the objects that cannot be restored; it may undo a transaction only in
part.

The history cannot show changes to unlogged and foreign tables: if the database has any, the undo
says that it may be incomplete.

` + momentHelp,
		Example: `  # Rehearse, then apply
  everpage undo 4711
  everpage undo 4711 --into 'host=db.example user=postgres dbname=shop' --apply

  # Write a script that undoes two transactions
  everpage undo --xid 4711 --xid 4712 --file undo.sql

  # Undo a job that deleted users in many transactions
  everpage undo --from 09:00 --to 09:10 --touching users --kind delete

  # Undo those edits of a job that nobody has built on since
  everpage undo --from 09:00 --to 09:10 --touching pages --skip-transactions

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
			if _, ok := errors.AsType[plan.Refusal](err); ok {
				return fmt.Errorf("%w%s", err, u.inherited(cmd, g))
			}
			return err
		},
	}
	u.define(c)
	return c
}
