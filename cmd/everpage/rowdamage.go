package main

import (
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"

	"everpage/cmd/compute/clone"
	"everpage/cmd/rows/change/rowout"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
)

// This file has the advice of undo and rescue after a damaged page. PostgreSQL's message does not tell whether it comes from
// a clone of the history or from the destination. The page need not hold any of the wanted rows, since a join may scan it.

const damagedDestination = `the damaged page is on the server of --into, whose statements may scan the whole relation. Mend it there, and try again:
  for an index: REINDEX INDEX name;
  for a table, copy its file first, as this gives up the page's rows: SET zero_damaged_pages = on; VACUUM FULL name;`

// isDamagedHistory reports whether an error says that a page of the history cannot be read: by the command itself, in
// making a clone, or by a program that ran on one.
func isDamagedHistory(err error) bool {
	_, cloneRefused := errors.AsType[*datadir.DamagedError](err)
	_, cloneLacksPage := errors.AsType[*clone.DamageError](err)
	return pageapi.IsLost(err) || cloneRefused || cloneLacksPage
}

// locateDamage adds the place and a remedy to an error about a damaged page, and returns any other error as it is.
// rows is the state that has the wanted rows, or zero if the command has not found that yet.
func (g *globals) locateDamage(cmd *cobra.Command, pool *clone.Pool, rows pageapi.Position, err error) error {
	if err == nil {
		return nil
	}
	cause, onClone := pool.FailedRead(err)
	if !onClone && !isDamagedHistory(err) {
		if e, ok := errors.AsType[*pgconn.PgError](err); ok && strings.HasPrefix(e.Message, "invalid page in block") {
			return fmt.Errorf("%w\n%s", err, damagedDestination)
		}
		return err
	}
	if !strings.Contains(err.Error(), cause) {
		err = fmt.Errorf("%w\n%s", err, rowout.Escape(cause))
	}
	at := "--xid XID --before"
	if rows.LSN != 0 {
		at = fmt.Sprintf("--lsn %s --branch %d", rows.LSN, rows.Branch)
	}
	return fmt.Errorf("%w\nthe unreadable page is in Everpage's history; to copy the intact rows from a restored server, run:\n"+
		"  everpage restore DIR --salvage %s%s", err, at, g.sourceFlags(cmd))
}
