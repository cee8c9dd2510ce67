package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"

	"everpage/cmd/rescue"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// rescued is what rescue prints.
type rescued struct {
	Table  string   `json:"table"`
	As     string   `json:"as"`
	LSN    pg.LSN   `json:"lsn"`
	Rows   int64    `json:"rows"`
	Needs  []string `json:"needs"`
	Lacks  []string `json:"lacks"`
	UsedBy []string `json:"used_by"`
}

func newRescue(g *globals) *cobra.Command {
	var at targetFlags
	var on cloneFlags
	var table, database, file, into, as string
	var inserts, existing bool
	c := &cobra.Command{
		Use:   "rescue --table [[DATABASE.]SCHEMA.]TABLE [--lsn L | --time T | --xid X | --name N]",
		Short: "Bring a table of the past back, beside the one of today",
		Long: `Bring a table of the past back, as it was at a moment: as a script for psql, or into a new table of a database, in one transaction. The new table is called TABLE_rescued,
and has the rows only. The command lists what it needs (types of your own) and what it lacks (keys, indexes, triggers, defaults, sequences). It also lists the views and
foreign keys that used the original.`,
		Example: `  everpage rescue --table orders --time '10 minutes ago' --into 'postgresql://postgres@db.example/shop'
  everpage rescue --table shop.sales.orders --xid 4711 --before --file orders.sql
  everpage rescue --database shop --table orders --time 'yesterday 14:00' --inserts --file -`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if table == "" || (file == "") == (into == "") || existing && into == "" || inserts && file == "" {
				return usageError{errors.New("name a --table, and where it goes: a --file (with --inserts), or a database with --into (with --append)")}
			}
			ctx := cmd.Context()
			client, err := g.client()
			if err != nil {
				return err
			}
			defer client.Close()
			pool, err := on.pool(g, client)
			if err != nil {
				return err
			}
			pos, err := at.settled(ctx, g, client)
			if err != nil {
				return err
			}
			if database, table, err = tableAt(ctx, g, client, pos, database, table); err != nil {
				return err
			}
			return pool.Once(ctx, pos, func(config *pgconn.Config) error {
				config.Database = database
				delete(config.RuntimeParams, "search_path") // the name of the table is looked up as its users do
				plainValues(config)
				from, err := pgconn.ConnectConfig(ctx, config)
				if err != nil {
					return err
				}
				defer from.Close(ctx)
				t, err := rescue.Describe(ctx, from, table)
				if err != nil {
					return err
				}
				if as == "" {
					as = t.Name + "_rescued"
				}
				v := rescued{Table: t.Schema + "." + t.Name, As: t.Schema + "." + as, LSN: pos.LSN, Needs: append([]string{}, t.Needs...), Lacks: append([]string{}, t.Lacks...)}
				v.UsedBy = append([]string{}, t.UsedBy...)
				if into != "" {
					v.Rows, err = rescueInto(ctx, t, from, into, as, existing)
				} else {
					v.Rows, err = rescueScript(ctx, t, from, cmd.OutOrStdout(), file, as, inserts)
				}
				if err != nil {
					return err
				}
				w := cmd.OutOrStdout()
				if file == "-" {
					w = cmd.ErrOrStderr()
				}
				return g.print(w, v, func(w io.Writer) error { return printRescued(w, v) })
			})
		},
	}
	at.allFlags(c.Flags())
	f := c.Flags()
	f.StringVar(&table, "table", "", "`name` of the table: shop.public.orders, or less if that is enough")
	f.StringVar(&database, "database", "", "`name` of its database, if several have such a table")
	f.StringVar(&file, "file", "", "write a script for psql to this `file`; - is the standard output")
	f.BoolVar(&inserts, "inserts", false, "with --file: an INSERT for each row, instead of COPY")
	f.StringVar(&into, "into", "", "`conninfo` of the database that gets the table")
	f.StringVar(&as, "as", "", "`name` of the new table (default TABLE_rescued)")
	f.BoolVar(&existing, "append", false, "with --into: the table that gets the rows is already there")
	on.flags(f)
	return c
}

func rescueInto(ctx context.Context, t *rescue.Table, from *pgconn.PgConn, into, as string, existing bool) (int64, error) {
	config, err := pgconn.ParseConfig(into)
	if err != nil {
		return 0, usageError{err}
	}
	plainValues(config)
	to, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return 0, err
	}
	defer to.Close(ctx)
	rows, err := t.Into(ctx, from, to, as, existing)
	const duplicateTable = "42P07"
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == duplicateTable {
		return 0, fmt.Errorf("%w: add the rows to it with --append, or choose another name with --as", err)
	}
	return rows, err
}

func rescueScript(ctx context.Context, t *rescue.Table, from *pgconn.PgConn, out io.Writer, file, as string, inserts bool) (rows int64, err error) {
	if file != "-" {
		f, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if err != nil {
			return 0, err
		}
		defer func() { err = errors.Join(err, f.Close()) }()
		out = f
	}
	w := bufio.NewWriterSize(out, 1<<16)
	rows, err = t.Script(ctx, from, w, as, inserts)
	return rows, errors.Join(err, w.Flush())
}

func printRescued(w io.Writer, v rescued) error {
	fmt.Fprintf(w, "%d rows of %s as of %s are in %s\n", v.Rows, v.Table, v.LSN, v.As)
	for _, n := range v.Needs {
		fmt.Fprintln(w, "it needs", n)
	}
	for _, l := range v.Lacks {
		fmt.Fprintln(w, "it lacks", l)
	}
	for _, u := range v.UsedBy {
		fmt.Fprintln(w, "the original was used by", u)
	}
	return nil
}

// settled is position for commands that need the number of the branch and the LSN.
func (t *targetFlags) settled(ctx context.Context, g *globals, c *pageapi.Client) (pageapi.Position, error) {
	ctx, cancel := context.WithTimeout(ctx, g.timeout)
	defer cancel()
	pos, err := t.position(ctx, g, c)
	if err != nil {
		return pos, err
	}
	_, pos, err = c.Catalogs(ctx, pos)
	return pos, err
}

// tableAt splits a table's name into its database, and the name that it has there. Without a database in the name or beside it, the one is meant that has such a table.
func tableAt(ctx context.Context, g *globals, c *pageapi.Client, at pageapi.Position, database, table string) (db, name string, err error) {
	which, err := (&relFlags{fork: "main", database: database}).parse(table)
	if err != nil {
		return "", "", err
	}
	if which.name.Relation == "" {
		return "", "", usageError{fmt.Errorf("--table %s is a file: want a name, as in psql", table)}
	}
	if which.name.Database == "" {
		ctx, cancel := context.WithTimeout(ctx, g.timeout)
		defer cancel()
		found, _, err := which.lookup(ctx, c, at)
		if err != nil {
			return "", "", err
		}
		which.name.Database = cmp.Or(found.Database, "postgres") // all databases share some catalogs
	}
	return which.name.Database, datadir.RelName{Schema: which.name.Schema, Relation: which.name.Relation}.String(), nil
}
